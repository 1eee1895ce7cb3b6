"""Helpers for tests of pages, the REST API, sockets and the command line."""
