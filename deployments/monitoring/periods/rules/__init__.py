"""The pure rules of a job's periods."""
