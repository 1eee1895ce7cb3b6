"""Finds volumes, and syncs them with folders of this machine."""
