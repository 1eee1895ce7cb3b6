"""The queue: who waits, in which order, and who may go ahead."""
