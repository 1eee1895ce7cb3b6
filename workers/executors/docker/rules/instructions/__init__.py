"""Reads the words and options of single instructions of a Dockerfile as BuildKit does."""
