"""The progress of a job, as the newest progress bar in its output reports it."""
