"""Helpers for tests that start real sites."""
