"""Decisions about the code of jobs."""
