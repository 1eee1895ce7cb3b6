"""Tells operators of trouble with nodes, other sites, certificates and grants."""
