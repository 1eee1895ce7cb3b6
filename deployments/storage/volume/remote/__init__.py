"""Volumes that the people of one site have at another: what the provider tells, and what the orchestrator remembers."""
