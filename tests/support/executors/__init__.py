"""Helpers for tests of executors and container engines."""
