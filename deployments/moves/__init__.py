"""Moves of deployments to other machines."""
