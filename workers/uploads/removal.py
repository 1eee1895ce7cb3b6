"""Deletes a folder to which a workload has written."""

import os
import shutil
from contextlib import suppress
from pathlib import Path


def remove_folder(path: Path) -> str:
    """Delete a folder and its content. Return the first error if something is left, else an empty text."""
    error = _remove_tree(path)
    if not error or not os.geteuid():
        return error
    # The modes that a workload has given its folders keep a site without root out.
    _make_accessible(path)
    for above, names, _ in os.walk(path):
        for name in names:
            _make_accessible(Path(above, name))
    return _remove_tree(path)


def _make_accessible(folder: Path) -> None:
    with suppress(OSError):  # that of another user stays, and the rest is deleted
        if not folder.is_symlink():
            folder.chmod(0o700)


def _remove_tree(path: Path) -> str:
    errors: list[str] = []
    shutil.rmtree(path, onexc=lambda _, where, error: errors.append(f"{where}: {error}"))
    return errors[0] if path.exists() and errors else ""
