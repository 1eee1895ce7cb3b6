"""Shells in failed and stopped jobs."""
