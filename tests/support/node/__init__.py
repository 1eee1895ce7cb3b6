"""Helpers for tests of a node and its messages to other sites."""
