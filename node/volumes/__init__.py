"""Volumes on a node, and the allocations that are charged for them."""
