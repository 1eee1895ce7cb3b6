"""The uploaded folder from which an image is built."""

import os
import tarfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property

from deployments.ensemble.workload.build import DOCKERFILE, DOCKERFILE_MAX_BYTES
from deployments.formats.entries import LINK, BundleEntry, decode_file_name, include_external_links
from deployments.formats.ignore import IgnoreRules
from deployments.uploads.services import load_build_ignore_rules
from workers.executors.order import ContainerView
from workers.uploads.store import BundleStore
from workers.uploads.trees import stream_bundle_archive


class BundleBuildContext:
    """Implements `workers.executors.order.BuildContext`. `fetch` brings the folder to this node, unless it is here.

    `refetchable`: another node has the folder, too, so that this one need not keep it. `dockerfile` is its path in the
    folder, and empty for an inline one. The folder may come from anywhere, so its ignore files are applied here.
    """

    def __init__(
        self,
        store: BundleStore,
        digest: str,
        fetch: Callable[[], None],
        *,
        refetchable: bool,
        dockerfile: str = DOCKERFILE,
    ) -> None:
        self.fetch = fetch
        self._dockerfile = dockerfile
        self._store, self._digest, self._refetchable = store, digest, refetchable

    def read(self, path: str) -> bytes | None:
        """Return the content of a file, which must be small."""
        return self._store.file(self._digest, path, DOCKERFILE_MAX_BYTES)

    def archive(self, own: Mapping[str, bytes], wanted: Sequence[str]) -> Iterator[bytes]:
        """Return an archive that belongs to root. A link on the way to what is `wanted` could lead to anything."""
        return self._build_archive(own, wanted, self._ignored)

    def entries(self) -> Iterator[BundleEntry]:
        """Yield what the ignore files leave, with the links that lead out of the folder. `archive` lacks those."""
        return self._ignored.filter_entries(include_external_links(self._store.read_entries(self._digest)))

    def content(self, entry: BundleEntry) -> Iterator[bytes]:
        """Yield the content of a file."""
        return self._store.content(entry)

    @cached_property
    def _ignored(self) -> IgnoreRules:
        return replace(load_build_ignore_rules(self._store, self._digest, self._dockerfile), keep=())

    def _build_archive(
        self, own: Mapping[str, bytes], wanted: Sequence[str], ignored: IgnoreRules
    ) -> Iterator[bytes]:
        for name, data in own.items():
            info = tarfile.TarInfo(name)
            info.size = len(data)
            yield info.tobuf(tarfile.GNU_FORMAT, "utf-8", "surrogateescape") + data
            yield b"\0" * (-len(data) % tarfile.BLOCKSIZE)
        if wanted:
            chosen = self._select_entries(
                [tuple(filter(None, os.fsencode(path).split(b"/"))) for path in wanted]
            )
            others = (
                entry
                for entry in ignored.filter_entries(chosen)
                if entry.path_segments and decode_file_name(entry.path) not in own
            )
            yield from stream_bundle_archive(
                self._store, self._digest, ".", ContainerView((0, 0), lambda path: None), others
            )
        else:
            yield b"\0" * tarfile.RECORDSIZE

    def _select_entries(self, paths: list[tuple[bytes, ...]]) -> Iterator[BundleEntry]:
        """Yield the entries at these paths and below them, and the folders on the way."""

        def is_ancestor(entry: BundleEntry) -> bool:
            return any(path[: len(entry.path_segments)] == entry.path_segments for path in paths)

        whole = () in paths or any(
            entry.type == LINK and is_ancestor(entry) for entry in self._store.read_entries(self._digest)
        )
        for entry in self._store.read_entries(self._digest):
            if whole or is_ancestor(entry) or any(entry.path_segments[: len(path)] == path for path in paths):
                yield entry

    def drop(self) -> None:
        """Delete the chunks that can be fetched again."""
        if self._refetchable:
            self._store.drop_chunks(self._digest)
