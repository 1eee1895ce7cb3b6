"""The originals of datasets in a backup.

An original is a tree with links, owners and any names, which may be too large for a second copy on the disk. So restic
reads the stores where they are. An archive has only plain files, and gets the content of each version as one stream.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO, BinaryIO, Final

from capabilities.rules.refusal import Refusal
from deployments.formats.archives import open_chunk_stream
from deployments.formats.bundle import DATASETS_VOLUME
from deployments.formats.entries import BUNDLE_CHUNK_BYTES, FILE, BundleEntry
from dmsweb.backup.archive import BackupFile
from workers.datasets.store import PLACES, DatasetStore
from workers.uploads.removal import remove_folder
from workers.uploads.store import INDEX

CONTENT: Final = "content"


@dataclass(frozen=True, slots=True)
class DatasetContent:
    """The files of a version, one after the other; implements `dmsweb.backup.archive.BackupFile`."""

    store: DatasetStore
    digest: str

    def open(self, mode: str) -> IO[bytes]:
        """Return the stream. Reading raises Refusal if the original is damaged or has just been withdrawn."""
        return open_chunk_stream(self._iter_chunks())

    def _iter_chunks(self) -> Iterator[bytes]:
        try:
            for entry in self.store.read_entries(self.digest):
                if entry.type == FILE:
                    yield from self.store.content(entry)
        except Refusal as refusal:
            raise Refusal(
                refusal.code,
                f"the dataset in {self.store.get_bundle_folder(self.digest)} cannot be read",
                status=409,
                hint="if it was just withdrawn, try again; otherwise withdraw it, or use --no-data",
            ) from None


class UnpackingStore(DatasetStore):
    """Makes the tree of one version from the stream that `DatasetContent` gave."""

    def __init__(self, root: Path, stream: BinaryIO) -> None:
        super().__init__(root)
        self._stream = stream

    def content(self, entry: BundleEntry) -> Iterator[bytes]:
        """Yield the next file of the stream."""
        for offset in range(0, entry.size, BUNDLE_CHUNK_BYTES):
            yield self._stream.read(min(BUNDLE_CHUNK_BYTES, entry.size - offset))


def list_dataset_folders(home: Path) -> list[Path]:
    """Return the stores of all owners."""
    return sorted(home.glob(f"work/volumes/*/{DATASETS_VOLUME}"))


def collect_dataset_files(home: Path) -> dict[str, BackupFile]:
    """Return the lists and the content of all complete originals, by their names in an archive."""
    files: dict[Path, BackupFile] = {}
    for store in map(DatasetStore, list_dataset_folders(home)):
        for digest in store.list_bundle_digests():
            folder = store.get_bundle_folder(digest)
            if (folder / INDEX).exists() and (folder / PLACES).exists():
                chunks = (
                    Path(store.locate_chunk(name)) for name in (digest, *store.read_bundle(digest).list)
                )
                files |= {path: path for path in (*chunks, folder / INDEX)}
                files[folder / CONTENT] = DatasetContent(store, digest)
            else:
                files |= {path: path for path in store.list_bundle_files(digest)}
    return {path.relative_to(home).as_posix(): file for path, file in files.items()}


def unpack_datasets(staged: Path) -> list[str]:
    """Make the originals in a restored home usable, and return their paths. Those that are not whole are deleted."""
    paths: list[Path] = []
    for store in map(DatasetStore, list_dataset_folders(staged)):
        for digest in store.list_bundle_digests():
            folder = store.get_bundle_folder(digest)
            if _unpack_version(store, digest):
                paths.append(folder)
            else:
                remove_folder(folder)
        paths[:0] = store.root.glob("parts/*/*")
    return [path.relative_to(staged).as_posix() for path in paths]


def _unpack_version(store: DatasetStore, digest: str) -> bool:
    """Return whether a version is whole. It may have been published or withdrawn in the middle of the backup."""
    folder = store.get_bundle_folder(digest)
    try:
        if (content := folder / CONTENT).exists():
            with content.open("rb") as stream:
                UnpackingStore(store.root, stream).ensure_tree(digest)
            content.unlink()
        if not (folder / PLACES).exists():
            return bool(store.list_bundle_files(digest))
        store.verify(digest)
    except Refusal:
        return False
    return True
