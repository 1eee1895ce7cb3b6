"""Carries out a node's part of the private networks that span several machines."""
