"""Builds the package `dmsweb-client` from the sources of this release, and lets people download it."""
