"""A folder of this computer, as `select_files` reads it."""

import os
import stat
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from capabilities.rules.refusal import Refusal
from deployments.spec.formats.selection.credentials import CONTENT_READ_BYTES, has_credential_content
from deployments.spec.formats.selection.gitignore import GitScope
from deployments.spec.formats.selection.model import FolderEntry
from dmsweb.client.files.ignore import read_ignore_file
from dmsweb.client.files.listing import Listings, list_folder
from dmsweb.client.files.selection.git import find_nested_scope, load_top_scope
from workers.storage.browse.tree import format_file_name


class LocalFolder:
    """Implements `FolderSource`. With `only`, the folder seems to hold nothing but these paths, and is not listed.

    `listings` gets what it has listed, for a scan that follows at once.
    """

    def __init__(
        self,
        top: Path,
        only: Collection[str] | None = None,
        *,
        skips_unreadable: bool = False,
        listings: Listings | None = None,
    ) -> None:
        self._listings = listings
        self._skips_unreadable = skips_unreadable
        self._top = top
        self._only = only

    def list_entries(self, folder: str) -> list[FolderEntry]:
        """Return the content of a folder by name. Raises Refusal if it cannot be read."""
        path = os.fsencode(folder)
        try:
            files = list_folder(os.fsencode(self._top) + b"/" + path, self._list_only_names(folder))
        except OSError as error:
            if self._skips_unreadable:
                return []
            detail = f"{format_file_name(os.fsdecode(error.filename))}: {error.strerror}"
            raise Refusal("unreadable_file", detail) from None
        if self._listings is not None:
            self._listings[path] = files
        return [
            FolderEntry(os.fsdecode(name), stat.S_ISDIR(mode), size if stat.S_ISREG(mode) else 0)
            for name, mode, size, _ in files
        ]

    def _list_only_names(self, folder: str) -> set[bytes] | None:
        if self._only is None or any(folder.startswith(f"{path}/") or not path for path in self._only):
            return None
        below = (path.removeprefix(folder) for path in self._only if path.startswith(folder))
        return {os.fsencode(path.partition("/")[0]) for path in below}

    def read_ignore_file(self, path: str) -> bytes | None:
        """Return the content of a file; None if there is none. Raises Refusal if it cannot be read."""
        return read_ignore_file(self._top / path)

    def has_credential_content(self, path: str) -> bool:
        """Say whether a file has a password, a token or a private key in it."""
        with suppress(OSError), (self._top / path).open("rb") as file:  # the transfer reports an error
            return has_credential_content(file.read(CONTENT_READ_BYTES))
        return False

    def find_git_scope(self, folder: str) -> GitScope | None:
        """Return the scope for the top, or for a folder with `.git` in it; None if that is no repository."""
        return find_nested_scope(self._top, folder) if folder else load_top_scope(self._top)
