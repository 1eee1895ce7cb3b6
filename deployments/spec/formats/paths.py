"""Paths inside a workload or an archive."""

import posixpath


def normalize_from_root(path: str) -> str:
    """Return a path from the root, without `..` and doubled slashes. `normpath` alone would keep two at its start."""
    return posixpath.normpath(f"/{path.lstrip('/')}")
