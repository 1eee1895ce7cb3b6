"""Translate what a service stores and mounts: volumes, folders, files, configs and secrets."""
