"""Connections of people to the ports of their allocations."""
