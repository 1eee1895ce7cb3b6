"""Terminals and commands in allocations, on this node or through another one."""
