"""Deployments that free their room while nobody uses them, and start again with the next use."""
