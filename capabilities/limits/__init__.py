"""Limits that all processes of a site count together, in Django's cache."""
