"""Helpers for tests with several sites or machines."""
