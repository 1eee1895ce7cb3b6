"""Manages the folders of volumes on this machine, and measures their sizes."""
