"""Translate the networks of a compose file, and the places of its services in them."""
