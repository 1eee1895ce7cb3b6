"""A folder of this computer, as `select_files` reads it."""

import os
import stat
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from capabilities.rules.refusal import Refusal
from deployments.formats.selection.credentials import (
    CONTENT_READ_BYTES,
    has_credential_content,
    is_suspect_path,
)
from deployments.formats.selection.gitignore import GitScope
from deployments.formats.selection.model import FolderEntry, Selection, SelectionRequest
from deployments.formats.selection.select import select_files
from dmsweb.client.selection.git import find_nested_scope, load_top_scope
from dmsweb.client.selection.harmless_files import HarmlessFiles
from dmsweb.client.uploads.change_times import ChangeTimes
from dmsweb.client.uploads.ignore import read_ignore_file
from dmsweb.client.uploads.listing import Listings, format_stamp, list_folder
from dmsweb.home import Home
from workers.browse.tree import format_file_name


class LocalFolder:
    """Implements `FolderSource`. With `only`, the folder seems to hold nothing but these paths, and is not listed.

    `listings` gets what it has listed, for a scan that follows at once. `home` remembers the harmless files.
    """

    def __init__(
        self,
        top: Path,
        only: Collection[str] | None = None,
        *,
        skips_unreadable: bool = False,
        listings: Listings | None = None,
        home: Home | None = None,
    ) -> None:
        self._harmless, self._change_times = HarmlessFiles(home, top), ChangeTimes()
        self._listings = listings
        self._skips_unreadable = skips_unreadable
        self._top = top
        self._only = only

    def select_files(self, request: SelectionRequest, *, max_count: int | None = None) -> Selection:
        """Return what travels, and remember which files need not be read again. Raises Refusal."""
        selection = select_files(self, request, max_count=max_count)
        self._harmless.save()
        return selection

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
        records = [b"%b%b/%b" % (path, name, stamp) for name, _, _, stamp in files]
        known = self._harmless.confirm(records)
        return [
            FolderEntry(
                os.fsdecode(name), stat.S_ISDIR(mode), size if stat.S_ISREG(mode) else 0, record in known
            )
            for (name, mode, size, _), record in zip(files, records, strict=True)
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
        place = os.fsencode(f"{self._top}/{path}")
        with suppress(OSError), open(place, "rb") as file:  # noqa: PTH123 - the transfer reports an error
            status = os.fstat(file.fileno())
            is_settled = self._change_times.is_settled(place, status, file.fileno())
            if has_credential_content(path, file.read(CONTENT_READ_BYTES)):
                return True
            if is_settled and not is_suspect_path(path):
                self._harmless.add(b"%b/%b" % (os.fsencode(path), format_stamp(status)))
        return False

    def find_git_scope(self, folder: str) -> GitScope | None:
        """Return the scope for the top, or for a folder with `.git` in it; None if that is no repository."""
        return find_nested_scope(self._top, folder) if folder else load_top_scope(self._top)
