"""Folders with files in them, for tests of what travels."""

from collections.abc import Iterable, Mapping
from pathlib import Path

from deployments.formats.selection.model import Selection


def write_files(folder: Path, files: Mapping[str, str] | Iterable[str]) -> Path:
    """Write the files with their folders. A file without a given text holds its own name."""
    for name, text in (files if isinstance(files, Mapping) else {name: name for name in files}).items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


def list_sent_files(folder: Path, selection: Selection) -> set[str]:
    """Return the selected paths without the folders."""
    return {path for path in selection.sent if (folder / path).is_symlink() or not (folder / path).is_dir()}
