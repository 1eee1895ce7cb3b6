"""Brings the secrets of an allocation to the node that starts it."""
