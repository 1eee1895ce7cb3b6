"""Reads Dockerfiles, for builds and for the selection of their files."""
