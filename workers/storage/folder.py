"""Django's `Storage` in a folder that all hosts mount."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from django.core.files import File
from django.core.files.storage import FileSystemStorage


class FolderStorage(FileSystemStorage):
    """A private folder whose files are on the disk when `save` returns."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, file_permissions_mode=0o600, allow_overwrite=True)
        self._folder = folder

    def _save(self, name: str, content: File[bytes]) -> str:
        path = Path(self.path(name))
        self._folder.mkdir(mode=0o700, exist_ok=True)
        try:
            saved: str = super()._save(name, content)  # type: ignore[misc]
        except FileNotFoundError:  # `delete` has just removed the empty folder
            saved = super()._save(name, content)  # type: ignore[misc]
        for written in (path, path.parent):
            handle = os.open(written, os.O_RDONLY)
            try:
                os.fsync(handle)
            finally:
                os.close(handle)
        return saved

    def delete(self, name: str) -> None:
        """Delete a file, and the folders that are empty then."""
        super().delete(name)
        with suppress(OSError):
            for above in Path(name).parents:
                (self._folder / above).rmdir()

    def list_names(self) -> Iterator[str]:
        """Yield the names of all files. A folder that cannot be read raises OSError, and does not look empty."""
        waiting = [""]
        while waiting:
            above = waiting.pop()
            with suppress(FileNotFoundError):
                folders, files = self.listdir(above)
                waiting += (f"{above}{name}/" for name in folders)
                yield from (f"{above}{name}" for name in files)
