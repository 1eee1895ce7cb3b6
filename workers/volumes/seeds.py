"""The record of the bundle whose files a volume has. It lies outside of the volume, where no workload can change it.

The record is a line with the bundle's digest and the uid and gid of the workload, and then the bundle's entries. While
a merge is under way, the same follows for its bundle: each file is then that of either.
"""

import os
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain, takewhile
from pathlib import Path

from deployments.formats.entries import BundleEntry, is_digest
from workers.uploads.store import BundleStore, open_atomic_file
from workers.volumes.folders import get_seed_path

UidGid = tuple[int, int]


@dataclass(frozen=True, slots=True)
class Seed:
    """One bundle of a record. Release 0.2 has not noted a user."""

    record: Path
    at: int
    digest: str
    user: UidGid

    def entries(self) -> Iterator[BundleEntry]:
        """Yield the entries of the bundle; raise Unfit if the record is damaged."""
        with self.record.open("rb") as file:
            file.seek(self.at)
            yield from map(BundleEntry.parse, takewhile(_is_entry, file))


def _is_entry(line: bytes) -> bool:
    return line.startswith(b"{")


def read_volume_seeds(volume: Path) -> list[Seed]:
    """Return the bundles whose files a volume may have, the latest last; none without a record that makes sense."""
    record, seeds, offset = get_seed_path(volume), [], 0
    try:
        with record.open("rb") as file:
            for line in file:
                offset += len(line)
                if not _is_entry(line):
                    digest, uid, gid = (*line.decode().split(), "0", "0")[:3]
                    seeds.append(Seed(record, offset, digest, (int(uid), int(gid))))
    except FileNotFoundError, ValueError:
        return []
    return seeds if all(is_digest(seed.digest) for seed in seeds) else []


def record_volume_seed(
    volume: Path, store: BundleStore, digest: str, user: UidGid, *, append: bool = False
) -> None:
    """Note that a volume has the files of a bundle. `append`: it may also have those that the record names now."""
    head = f"{digest} {user[0]} {user[1]}\n".encode()
    before = get_seed_path(volume).read_bytes() if append else b""
    with open_atomic_file(get_seed_path(volume)) as handle, os.fdopen(handle, "wb", closefd=False) as file:
        file.writelines(chain([before, head], map(store.read, store.read_bundle(digest).list)))
        file.flush()
        os.fsync(handle)
