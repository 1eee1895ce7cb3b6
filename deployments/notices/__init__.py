"""Tells people what has happened to their deployments, and what they are about to use up."""
