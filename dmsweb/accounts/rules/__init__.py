"""Checks of an identity provider's answers."""
