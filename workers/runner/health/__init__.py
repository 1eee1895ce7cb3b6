"""Runs the health checks of the allocations on this node."""
