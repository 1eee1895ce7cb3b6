"""Starts, stops and samples the allocations of this node, and compares them with their rows."""
