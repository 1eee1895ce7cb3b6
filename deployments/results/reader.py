"""Lists, reads and packs the files of one version of a job's results, and the folder as the job has left it."""

import os
import posixpath
from collections.abc import Generator, Iterable, Iterator
from dataclasses import replace
from functools import cached_property
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.code.uploads import JobUpload
from deployments.formats.archives import END, build_entry_header, round_up_to_blocks
from deployments.formats.entries import (
    BUNDLE_CHUNK_BYTES,
    FOLDER,
    LINK,
    ROOT,
    BundleEntry,
    include_external_links,
)
from deployments.models import ResultsVersion
from deployments.results.rules.descriptions import (
    ORIGINALS_FILE,
    ORIGINALS_MAX_BYTES,
    FolderChanges,
    OmissionKind,
)
from deployments.worker_interfaces import FileStore

LINKS_MAX: Final = 40
# The folders above the results are not stored. They are the only entries without a mode.
IMPLIED_MODE: Final = 0


class ResultsReader:
    """One version whose bundle is in the store. It reads the manifest once, and a file's content only on request.

    A *name* is an absolute path in the container without its first slash. Methods raise Refusal if chunks are missing.
    """

    def __init__(self, store: FileStore, version: ResultsVersion) -> None:
        self.store, self.version = store, version

    @cached_property
    def entries(self) -> dict[bytes, BundleEntry]:
        """All entries by their names, which are also their paths. Nothing lies behind a link."""
        tops = {
            b"%d" % position: top for position, top in enumerate(map(_to_name, self.version.places)) if top
        }
        entries = {b"": BundleEntry(b"", FOLDER, IMPLIED_MODE)}
        for entry in include_external_links(self.store.read_entries(self.version.digest)):
            position, slash, below = entry.path.partition(b"/")
            if position in tops:
                _insert_entry(entries, entry.copy_to(tops[position] + slash + below))
        return entries

    @cached_property
    def deleted_names(self) -> frozenset[bytes]:
        """The names of the uploaded files, links and folders that the job has deleted."""
        changes = FolderChanges.parse(
            self.store.file(self.version.digest, ORIGINALS_FILE, ORIGINALS_MAX_BYTES)
        )
        return frozenset(_to_name(f"{changes.folder}/{path}") for path in changes.deleted)

    def resolve(self, path: str) -> bytes:
        """Return the name of an absolute path, or of one that begins as an entry of `results`. Links are followed.

        Raise Refusal `no_results` if the version does not have it.
        """
        missing = Refusal("no_results", f"the results have no {path or 'files'}", status=409)
        pending, name, links_left = _to_name(self.make_absolute(path)).split(b"/")[::-1], b"", LINKS_MAX
        while pending:
            name = posixpath.join(name, pending.pop())
            if (entry := self.entries.get(name)) is None or not links_left:
                raise missing
            if entry.type == LINK:
                pending += _locate_target(entry).split(b"/")[::-1]
                name, links_left = b"", links_left - 1
        return name

    def make_absolute(self, path: str) -> str:
        """Return a path from the root. Only the node that ran the job knew where a relative one begins."""
        if posixpath.isabs(path) or not path:
            return path
        steps = posixpath.normpath(path)
        for declared, place in self.version.place_by_path.items():
            top = posixpath.normpath(declared)
            if f"{steps}/".startswith(f"{top}/"):
                return place + steps.removeprefix(top)
            if top == ".":
                return posixpath.join(place, steps)
        return posixpath.join(self.version.allocation.workload.working_directory, steps)

    def list_names(self, top: bytes) -> list[bytes]:
        """Return the names at and below a name, in no order."""
        return [name for name in self.entries if _is_at_or_below(name, top)]

    def iter_entries(self, top: bytes) -> Iterator[BundleEntry]:
        """Yield the entries at and below a name in the order of a bundle, with paths relative to it.

        A link to a result below `top` is relative. Any other keeps its target, which may lead out.
        """
        start = len(top) + 1 if top else 0
        # No name has a zero, so the paths are compared name by name.
        for name in sorted(self.list_names(top), key=lambda name: name.replace(b"/", b"\0")):
            entry = self.entries[name]
            if entry.type == LINK:
                entry = replace(entry, to=self._make_target_relative(entry, top))
            yield entry.copy_to(name[start:] or ROOT)

    def _make_target_relative(self, link: BundleEntry, top: bytes) -> bytes:
        target = _locate_target(link)
        places = filter(None, map(_to_name, self.version.places))
        if _is_at_or_below(target, top) and any(_is_at_or_below(target, place) for place in places):
            return posixpath.relpath(b"/" + target, b"/" + posixpath.dirname(link.path))
        return link.to

    def read_file(self, entry: BundleEntry, offset: int = 0, size: int | None = None) -> Iterator[bytes]:
        """Yield the content of a file from `offset` on, at most `size` bytes of it."""
        remaining = max(0, entry.size - offset) if size is None else size
        skipped_chunks, offset = (0, offset) if entry.within else divmod(offset, BUNDLE_CHUNK_BYTES)
        if skipped_chunks:
            entry = replace(entry, chunks=entry.chunks[skipped_chunks:])
        for data in self.store.content(entry):
            yield (data := data[offset : offset + remaining])
            offset, remaining = 0, remaining - len(data)
            if not remaining:
                return

    def pack(self, top: bytes, renamed: bytes, offset: int = 0) -> Iterator[bytes]:
        """Yield a tar archive from byte `offset` on, in which the file or folder `top` is called `renamed`."""
        offset_in_end = yield from self.pack_entries(top, renamed, offset)
        yield END[offset_in_end:]

    def pack_entries(self, top: bytes, renamed: bytes, offset: int = 0) -> Generator[bytes, None, int]:
        """Yield the same without the end of the archive. Return by how much `offset` exceeds the entries."""
        for header, entry in self._iter_headers(top, renamed):
            padded_size = round_up_to_blocks(entry.size)
            yield header[offset:]
            offset = max(0, offset - len(header))
            if offset < entry.size:
                yield from self.read_file(entry, offset)
            yield bytes(max(0, padded_size - max(offset, entry.size)))
            offset = max(0, offset - padded_size)
        return offset

    def measure_archive(self, top: bytes, renamed: bytes) -> int:
        """Return the size of the archive that `pack` gives."""
        headers = self._iter_headers(top, renamed)
        return sum(len(header) + round_up_to_blocks(entry.size) for header, entry in headers) + len(END)

    def _iter_headers(self, top: bytes, renamed: bytes) -> Iterable[tuple[bytes, BundleEntry]]:
        taken_at = str(int(self.version.taken_at.timestamp()))
        prefix = posixpath.join(renamed, b"")
        for entry in self.iter_entries(top):
            if entry.type != FOLDER or entry.mode != IMPLIED_MODE:
                name = renamed if entry.path == ROOT else prefix + entry.path
                yield build_entry_header(entry, name, entry.owner or (0, 0), taken_at), entry


def _to_name(path: str | bytes) -> bytes:
    return posixpath.normpath(b"/" + os.fsencode(path).lstrip(b"/"))[1:]


def _locate_target(link: BundleEntry) -> bytes:
    return _to_name(posixpath.join(posixpath.dirname(link.path), link.to))


def _is_at_or_below(name: bytes, top: bytes) -> bool:
    return not top or name == top or name.startswith(top + b"/")


def _insert_entry(entries: dict[bytes, BundleEntry], entry: BundleEntry) -> None:
    """Add an entry with the folders above it. Two paths of `results` may overlap, and then the first one counts."""
    missing_folders = []
    above = entry.path.rpartition(b"/")[0]
    while above not in entries:
        missing_folders.append(above)
        above = above.rpartition(b"/")[0]
    if entries[above].type != FOLDER:
        return
    for name in missing_folders:
        entries[name] = BundleEntry(name, FOLDER, IMPLIED_MODE)
    present = entries.get(entry.path)
    if present is None or (present.type == entry.type == FOLDER and present.mode == IMPLIED_MODE):
        entries[entry.path] = entry


class JobFolderReader(ResultsReader):
    """A version of results, together with the uploaded files that its job has neither changed nor deleted."""

    def __init__(self, results: ResultsReader) -> None:
        super().__init__(results.store, results.version)
        self._results = results

    @cached_property
    def upload(self) -> JobUpload | None:
        """The upload, if the results have all its changes. Otherwise, any of its files might be outdated."""
        allocation = self.version.allocation
        upload = JobUpload.find(allocation)
        is_whole = all(omission.kind is OmissionKind.ABSENT for omission in self.version.record.omissions)
        if not (upload and is_whole and upload.store.root == self.store.root):
            return None
        return (
            upload
            if self.version.place_by_path.get(allocation.parsed_spec.keep_changes) == upload.folder
            else None
        )

    @cached_property
    def entries(self) -> dict[bytes, BundleEntry]:
        """All entries by their names."""
        if (upload := self.upload) is None:
            return self._results.entries
        entries, covered = dict(self._results.entries), self._list_covered_names(upload)
        for entry in upload.list_stored_entries():  # a folder comes before its content
            name = upload.locate_entry(entry)
            above = entries.get(posixpath.dirname(name))
            if name in covered or posixpath.dirname(name) in covered:
                covered.add(name)
            elif above and above.type == FOLDER:
                entries.setdefault(name, entry.copy_to(name))
        return entries

    def has_chunk(self, chunk: str) -> bool:
        """Say whether a chunk belongs to the results or to the upload."""
        if self.store.is_chunk_in_bundle(self.version.digest, chunk):
            return True
        return self.upload is not None and self.upload.has_chunk(chunk)

    def _list_covered_names(self, upload: JobUpload) -> set[bytes]:
        """Return where the upload does not show: at mounts, at deletions, and at results that are stored whole."""
        spec = self.version.allocation.parsed_spec
        places = [
            *map(self.make_absolute, spec.named_results),
            *(volume.mount_destination for volume in spec.volumes),
            *(file.path for file in spec.workload.files),
        ]
        below = (place for place in map(posixpath.normpath, places) if place.startswith(f"{upload.folder}/"))
        return {os.fsencode(place[1:]) for place in below} | self._results.deleted_names
