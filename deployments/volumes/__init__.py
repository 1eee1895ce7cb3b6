"""Volumes as people and ensembles use them, on this site and on others."""
