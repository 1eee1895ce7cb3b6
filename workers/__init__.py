"""Celery tasks, executors and probes: the only package that touches the outside."""
