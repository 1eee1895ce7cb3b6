"""Decisions about hosts and headers, without a network or a database."""
