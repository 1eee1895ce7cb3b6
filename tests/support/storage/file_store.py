"""Fill a file store, read it back, and fake another node's store."""

import io
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from dmsweb.client.uploads.scan import scan_into_bundle
from workers.uploads.store import BundleStore


def upload_folder(store: BundleStore, path: Path) -> str:
    """Upload a folder as the command line does, without a site."""
    return scan_into_bundle(path, lambda digest, data: store.add(data), dated=True).digest


class FakeStoreNode:
    """Another node that has everything, and sometimes sends nonsense."""

    name = "the other node"

    def __init__(self, store: BundleStore) -> None:
        self._store = store
        self.asked: list[str] = []

    def fetch(self, digest: str, groups: Sequence[Sequence[str]]) -> Iterator[bytes]:
        yield b"not asked for"
        for part in (part for group in groups for part in group):
            self.asked.append(part)
            yield self._store.read(part)


def pack_files(*files: tuple[str, bytes]) -> bytes:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, content in files:
            info = tarfile.TarInfo(name)
            info.size = len(content)
            tar.addfile(info, io.BytesIO(content))
    return archive.getvalue()


def read_files(store: BundleStore, digest: str) -> dict[str, bytes]:
    entries = (entry for entry in store.read_entries(digest) if entry.type != "folder")
    return {entry.path.decode(): entry.to or b"".join(store.content(entry)) for entry in entries}
