"""Copies of volumes from one node to another, on this site and on others."""
