"""Helpers for tests of stored and downloaded files."""
