"""Metrics and traces of deployments, and the facts on a job's Overview."""
