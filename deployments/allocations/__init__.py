"""Allocations: the workloads of an ensemble, from start to end."""
