"""Helpers for tests of deployments in the test's own process."""
