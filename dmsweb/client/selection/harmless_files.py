"""Remembers which small files of a folder are no credentials, so that a selection reads only those that have changed.

The file lies among the hash caches. Each record is a path with its stamp, and is true by itself.
"""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from capabilities.rules.atomic_files import PRIVATE, write_atomically
from deployments.formats.bundle import compute_chunk_digest
from deployments.formats.selection.credentials import describe_credential_rules
from dmsweb.client.uploads.hash_cache import FOLDER
from dmsweb.home import Home


class HarmlessFiles:
    """The records of the last selection and of this one. Without a `home`, nothing is remembered."""

    def __init__(self, home: Home | None, top: Path) -> None:
        key = ascii((describe_credential_rules(), str(top.absolute())))
        self._file = (
            home.path(FOLDER, compute_chunk_digest(key.encode())[:32] + ".harmless") if home else None
        )
        self._earlier: set[bytes] = set()
        self._confirmed: list[bytes] = []
        self._added: list[bytes] = []
        if self._file:
            with suppress(OSError):
                self._earlier = set(self._file.read_bytes().split(b"\0"))

    def confirm(self, records: Iterable[bytes]) -> set[bytes]:
        """Return those of the records that the last selection has left, and keep them for the next one."""
        known = self._earlier.intersection(records)
        self._confirmed += known
        return known

    def add(self, record: bytes) -> None:
        self._added.append(record)

    def save(self) -> None:
        """Write the records if there are new ones. If that fails, the next selection is only slower."""
        if self._file and self._added:
            with suppress(OSError):
                for folder in (self._file.parent.parent, self._file.parent):
                    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
                write_atomically(self._file, b"\0".join([*self._confirmed, *self._added]), mode=PRIVATE)
