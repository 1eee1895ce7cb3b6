"""The curves of a job, from the metrics files in its results."""
