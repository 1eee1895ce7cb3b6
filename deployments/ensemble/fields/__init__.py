"""Readers of an ensemble's members, from the tree to typed values."""
