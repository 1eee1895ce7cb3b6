"""Keeps copies of the site's own programs in folders that containers mount."""

import hashlib
import shutil
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from capabilities.rules.file_locks import hold_file_lock

DIGEST: Final = "digest"


def update_runtime_folder(
    folder: Path, files: Mapping[str, Path], complete: Callable[[Path], None] = lambda staged: None
) -> None:
    """Replace the folder unless it has these files already. `complete` adds to the new one, or rejects it."""
    versions = [
        (name, str(file), file.stat().st_size, file.stat().st_mtime_ns) for name, file in files.items()
    ]
    digest = hashlib.sha256(repr(versions).encode()).hexdigest()
    with hold_file_lock(folder.with_suffix(".lock")):
        if (folder / DIGEST).exists() and (folder / DIGEST).read_text() == digest:
            return
        staged = folder.with_suffix(".new")
        shutil.rmtree(staged, ignore_errors=True)
        try:
            _copy_files(files, staged)
            complete(staged)
            (staged / DIGEST).write_text(digest)
            shutil.rmtree(
                folder, ignore_errors=True
            )  # a job that still needs it is starting, and starts again
            staged.rename(folder)
        finally:
            shutil.rmtree(staged, ignore_errors=True)


def _copy_files(files: Mapping[str, Path], folder: Path) -> None:
    for name, source in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source, folder / name)
    for path in (folder, *folder.rglob("*")):
        path.chmod(0o755)  # a job may run as any user
