"""Verbs about deployments, allocations, ensembles and volumes."""
