"""Behaviors of allocations, plans, secrets and other sites."""
