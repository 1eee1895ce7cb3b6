"""The first process of a job, which notes a stop signal and lets the whole job save its state."""
