"""The rules of the queue without Django: what a deployment needs, whose turn it is, and who may go ahead."""
