"""Remembers which files of a transfer are equal at both ends, so that no later pass reads them."""

import hashlib
from contextlib import suppress
from pathlib import Path
from typing import Final

from workers.transfers.listing import VolumeEntry

KEY_BYTES: Final = 16


class EqualFilesCache:
    """The pairs of stamps at which a file had the same hashes at both ends.

    A change at either end changes a stamp, so no pair ever becomes untrue. A crash of a machine may lose content and
    keep its stamp, so each pair holds for one start of both (`boots`). If the file is lost, the next pass hashes more.
    """

    def __init__(self, path: Path, boots: str) -> None:
        self._path, self._boots = path, boots
        data = b""
        with suppress(FileNotFoundError):
            data = path.read_bytes()
        self._before = {data[at : at + KEY_BYTES] for at in range(0, len(data), KEY_BYTES)}
        self._now: set[bytes] = set()
        self._valid_bytes = len(data) // KEY_BYTES * KEY_BYTES

    def _compute_key(self, source: VolumeEntry, stamp: str) -> bytes:
        return hashlib.sha256(ascii((self._boots, source.path, source.stamp, stamp)).encode()).digest()[
            :KEY_BYTES
        ]

    def is_equal(self, source: VolumeEntry, copy: VolumeEntry) -> bool:
        """Say whether a file equals its copy."""
        if is_cached := (key := self._compute_key(source, copy.stamp)) in self._before:
            self._now.add(key)
        return is_cached

    def add(self, pairs: list[tuple[VolumeEntry, str]]) -> None:
        """Note files with the stamps of their equal copies."""
        keys = [self._compute_key(*pair) for pair in pairs]
        self._now.update(keys)
        with self._path.open("ab") as file:
            file.truncate(self._valid_bytes)  # a kill may have cut the last key off
            self._valid_bytes += file.write(b"".join(keys))

    def prune(self) -> None:
        """After a whole pass, forget the pairs that it has not met."""
        self._before, self._now = self._now, set()
        self._valid_bytes = self._path.write_bytes(b"".join(self._before))


class SizeAndTimeCheck:
    """Takes files of the same size and time for equal, as rsync does. A copy gets its time only when it is whole.

    With `checksum` it takes none for equal, so that the pass compares the hashes of all.
    """

    def __init__(self, *, checksum: bool = False) -> None:
        self._checksum = checksum

    def is_equal(self, source: VolumeEntry, copy: VolumeEntry) -> bool:
        """Say whether a file equals its copy."""
        return not self._checksum and (source.size, source.mtime_ns) == (copy.size, copy.mtime_ns)

    def add(self, pairs: list[tuple[VolumeEntry, str]]) -> None:
        """Note nothing: the times say it."""

    def prune(self) -> None:
        """Forget nothing."""
