"""Builds the bundle of one version of results, whether its files come from a container, a scan or an archive."""

import io
import json
import os
import posixpath
import tarfile
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final, Self

from deployments.formats.archives import FILES, TarEntry, iter_archive_entries
from deployments.formats.bundle import Bundle, compute_chunk_digest, split_into_chunks
from deployments.formats.entries import (
    FILE,
    FOLDER,
    LINK,
    ROOT,
    SMALL_BYTES,
    BundleEntry,
    InvalidBundleError,
    decode_file_name,
    describe_link_escape,
    is_target,
    quote_file_name,
)
from deployments.formats.shared_chunks import EntryWithContent, pack_small_files
from deployments.results.rules.descriptions import ORIGINALS_FILE, PATHS_FILE, FolderChanges
from workers.results.changes import ChangeFilter, fingerprint_deletion
from workers.results.store import ResultsStore
from workers.uploads.store import BundleStore
from workers.volumes.bundle_builder import store_folder_bundle

# Every virtual environment of Python has this file at its top.
ENVIRONMENT_MARKER: Final = b"/pyvenv.cfg"


# Files stay readable even if the job has removed its own permission.
MODE_FLOORS: Final = {FILE: 0o400, FOLDER: 0o500, LINK: 0}


class ResultsBuilder:
    """Gathers entries whose paths begin with their position in `paths`. The last position may keep only `changes`.

    Chunks that the `neighbor` has are linked instead of written. `on_chunk` hears how many bytes each chunk adds to
    the disk before it is stored, and may raise.
    """

    def __init__(
        self,
        store: ResultsStore,
        *,
        neighbor: BundleStore | None = None,
        on_chunk: Callable[[int], None] = lambda size: None,
    ) -> None:
        self._store, self._neighbor, self._on_chunk = store, neighbor, on_chunk
        self.entries: dict[bytes, BundleEntry] = {ROOT: BundleEntry(ROOT, FOLDER, 0o755)}
        self._changes: dict[bytes, ChangeFilter] = {}
        # Where the named positions lie in the folder of the changes.
        self._named_tops: dict[bytes, bytes] = {}
        # The paths that the job has, but that are no results. Its deletions are known once it has been read whole.
        self._present: set[bytes] = set()
        self._is_read_whole = False
        self._withheld: tuple[bytes, ...] = ()
        self._protection = store.protect_chunks()
        # Small files wait here, because only `finish` knows which of them share a chunk.
        self._spool = tempfile.TemporaryFile(dir=store.root)  # noqa: SIM115 - `__exit__` closes it
        self._spool_offsets: dict[str, int] = {}

    def __enter__(self) -> Self:
        self._protection.__enter__()
        return self

    def __exit__(self, *_: object) -> None:
        self._protection.__exit__(None, None, None)
        self._spool.raw.close()  # without a flush, which a full disk would fail

    def keep_only_changes(self, changes: ChangeFilter, named_places: Sequence[str]) -> ChangeFilter:
        """Let the position after the named ones hold only the other changes of the job. Return its filter."""
        tops = enumerate(map(changes.locate, named_places))
        self._named_tops = {b"%d" % position: top for position, top in tops if top}
        self._changes[b"%d" % len(named_places)] = others = changes.without(named_places)
        return others

    def note_present(self, paths: Iterable[bytes]) -> None:
        """Note paths that the job has, although they are not added."""
        self._present.update(paths)

    def confirm_read_whole(self) -> None:
        """Note that the job has no other paths than those that were added or noted, so it has deleted the rest."""
        self._is_read_whole = True

    def withhold(self, position: int, place: str, secret_paths: Iterable[str]) -> None:
        """Keep the secrets inside the folder `place` out of its position."""
        top = f"{place}/"
        below = (
            path.removeprefix(top) for path in map(posixpath.normpath, secret_paths) if path.startswith(top)
        )
        self._withheld += tuple(os.fsencode(f"{position}/{path}/") for path in below)

    def is_skipped(self, path: bytes) -> bool:
        """Return whether nothing at this path is a result."""
        if (path + b"/").startswith(self._withheld):
            return True
        position, _, below = path.partition(b"/")
        return bool(below) and position in self._changes and self._changes[position].is_skipped(below)

    def may_be_unchanged(self, path: bytes, size: int) -> bool:
        """Return whether a file has to be read to see whether it is a result."""
        position, _, below = path.partition(b"/")
        return position in self._changes and self._changes[position].may_be_unchanged(below, size)

    def store_content(self, blocks: Iterable[bytes], size: int) -> tuple[str, ...]:
        """Store the content of a file, and return the `chunks` of its entry."""
        if size > SMALL_BYTES:
            return tuple(
                self._store_chunk(compute_chunk_digest(data), data) for data in split_into_chunks(blocks)
            )
        if not (data := b"".join(blocks)):
            return ()
        if (digest := compute_chunk_digest(data)) not in self._spool_offsets:
            self._spool_offsets[digest] = self._spool.tell()
            self._spool.write(data)
        return (digest,)

    def _store_chunk(self, digest: str, data: bytes) -> str:
        is_new = not (self._store.has_chunk(digest) or self._store.link_chunk(self._neighbor, digest))
        self._on_chunk(len(data) if is_new else 0)
        if is_new:
            self._store.write_chunks({digest: data})
        return digest

    def read_content(self, entry: BundleEntry) -> Iterator[bytes]:
        """Yield the content of a file that was stored here, or that an earlier bundle of the store has."""
        if entry.chunks and entry.size <= SMALL_BYTES and entry.chunks[0] in self._spool_offsets:
            self._spool.flush()
            yield os.pread(self._spool.fileno(), entry.size, self._spool_offsets[entry.chunks[0]])
        else:
            yield from self._store.content(entry)

    def add_entry(self, entry: BundleEntry) -> bool:
        """Add an entry, and return whether it is a result. Raise InvalidBundleError if no bundle can hold it."""
        # A link may lead anywhere: `finish` lists those apart that a bundle does not allow.
        (replace(entry, type=FOLDER) if entry.type == LINK else entry).validate()
        position, _, below = entry.path.partition(b"/")
        if entry.path in self.entries or self.is_skipped(entry.path):
            return False
        if entry.type != FOLDER and position in self._changes:
            if self._changes[position].is_unchanged(below or ROOT, entry):
                self._present.add(entry.path)
                return False
        elif entry.type == LINK and not below:
            return False
        if not self._add_folders_above(entry.path):
            return False
        self.entries[entry.path] = entry
        return True

    def _add_folders_above(self, path: bytes) -> bool:
        """Add those that are missing. Return False if the path lies behind a link or a file."""
        missing = []
        while (path := path.rpartition(b"/")[0] or ROOT) not in self.entries:
            missing.append(path)
        if self.entries[path].type != FOLDER:
            return False
        for folder in missing:
            self.entries[folder] = BundleEntry(folder, FOLDER, 0o755)
        return True

    def remove_position(self, position: int) -> None:
        """Forget the entries of a position."""
        top = b"%d" % position
        self.entries = {path: entry for path, entry in self.entries.items() if path.partition(b"/")[0] != top}

    def finish(self, paths: Sequence[str]) -> Bundle:
        """Store the version for these entries of `results`. Its size includes the files that describe it."""
        for position, changes in self._changes.items():
            self._finish_changes(position, changes)
        self._add_document(PATHS_FILE, list(paths))
        entries = list(pack_small_files(self._iter_in_order(), self._store_chunk))
        digest = store_folder_bundle(self._store, entries).digest
        # The site's storage may be away, and gets the version later.
        return self._store.commit_bundle(digest, uploads=False)

    def _finish_changes(self, position: bytes, changes: ChangeFilter) -> None:
        """Drop environments and the uploaded folders without changes, and note what the job has done to its upload."""
        deleted = dict(self._iter_deletions(position, changes)) if self._is_read_whole else {}
        prefix = position + b"/"
        paths = sorted((path for path in self.entries if path.startswith(prefix)), reverse=True)
        markers = (path for path in paths if path.endswith(ENVIRONMENT_MARKER) and path.count(b"/") > 1)
        environments = tuple(path.removesuffix(ENVIRONMENT_MARKER) + b"/" for path in markers)
        needed_folders: set[bytes] = set()
        for path in paths:  # a folder comes after its content
            entry, below = self.entries[path], path.removeprefix(prefix)
            is_idle = (
                entry.type == FOLDER and path not in needed_folders and changes.is_unchanged(below, entry)
            )
            if is_idle or (path + b"/").startswith(environments):
                del self.entries[path]
                continue
            needed_folders.add(posixpath.dirname(path))
        files = (path for path, entry in self.entries.items() if entry.type != FOLDER)
        originals = {
            decode_file_name(below): fingerprint
            for below in self._locate_in_folder(position, files)
            if (fingerprint := changes.fingerprint_upload(below))
        }
        folder = changes.folder if self._is_read_whole else ""
        record = FolderChanges(originals, folder, deleted, changes.superseded_version)
        self._add_document(ORIGINALS_FILE, record.document())

    def _iter_deletions(self, position: bytes, changes: ChangeFilter) -> Iterator[tuple[str, str]]:
        """Yield the path and the fingerprint of each uploaded entry that the job no longer has."""
        present = {ROOT, *self._locate_in_folder(position, self.entries.keys() | self._present)}
        # The named results were read, too. Nobody has looked at what lies under a volume or a secret.
        unread = replace(changes, skipped=changes.skipped.difference(self._named_tops.values()))
        for path, entry in changes.uploaded.items():
            if path not in present and not unread.is_skipped(path):
                yield decode_file_name(path), fingerprint_deletion(entry)

    def _locate_in_folder(self, changes_position: bytes, paths: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the path in the folder of the changes for each path of the bundle that lies there."""
        for path in paths:
            position, slash, below = path.partition(b"/")
            if position == changes_position:
                yield below
            elif position in self._named_tops:
                yield self._named_tops[position] + slash + below

    def _add_document(self, name: str, document: object) -> None:
        data, path = json.dumps(document).encode(), name.encode()
        self.entries[path] = BundleEntry(path, FILE, 0o644, len(data), self.store_content([data], len(data)))

    def _iter_in_order(self) -> Iterator[EntryWithContent]:
        inner, outward_links = [], defaultdict(list)
        for entry in sorted(self.entries.values(), key=lambda entry: entry.path_segments):
            if entry.type == LINK and describe_link_escape(entry.to, len(entry.path_segments) - 1):
                folder, _, name = entry.path.rpartition(b"/")
                outward_links[folder].append((name, entry.to))
            else:
                inner.append(entry)
        for entry in inner:
            if entry.path in outward_links:
                yield replace(entry, links=tuple(outward_links[entry.path])), b""
            else:
                yield entry, b"".join(self.read_content(entry)) if 0 < entry.size <= SMALL_BYTES else b""

    def iter_files(self, places: Sequence[str]) -> Iterator[tuple[str, BundleEntry]]:
        """Yield the job's files with their absolute paths, given the place of each position."""
        for path, entry in self.entries.items():
            position, slash, below = path.partition(b"/")
            if entry.type == FILE and position.isdigit():
                yield places[int(position)] + os.fsdecode(slash + below), entry

    def measure_files(self) -> int:
        """Return the size of the job's files."""
        return sum(entry.size for path, entry in self.entries.items() if path[:1].isdigit())


def import_archive(
    builder: ResultsBuilder,
    archive: io.BufferedReader,
    locate: Callable[[bytes], bytes],
    admit: Callable[[bytes, int], bool] = lambda path, size: True,
    earlier_files: Callable[[bytes], BundleEntry | None] = lambda name: None,
) -> list[str]:
    """Add the files, folders and links of an archive. Return why entries could not be stored.

    `locate` returns the path in the bundle for a name, empty to leave it out. `admit` is asked before each entry is
    read, with its path and size. `earlier_files` finds the first name of a hard link in another position.
    Raise InvalidArchiveError.
    """
    problems = []
    # By their names, also the unchanged uploads: a hard link has only the name of its content.
    files: dict[bytes, BundleEntry] = {}
    for item, content in iter_archive_entries(archive):
        path = locate(item.name.removesuffix(b"/"))
        if not path or builder.is_skipped(path) or (kind := _classify_entry(item)) is None:
            continue
        entry = item.to_bundle_entry(path, kind)
        if item.kind == tarfile.LNKTYPE:
            if (first := files.get(item.to) or earlier_files(item.to)) is None:
                name, first_name = quote_file_name(item.name), quote_file_name(item.to)
                problems.append(f"{name} is another name of {first_name}, which is missing")
                continue
            entry = replace(first, path=path)
        if not admit(path, entry.size) or (kind == LINK and not is_target(entry.to)):
            continue
        if item.kind in FILES:
            entry = files[item.name] = replace(entry, chunks=builder.store_content(content, entry.size))
        if MODE_FLOORS[kind] & ~entry.mode:
            entry = replace(entry, mode=entry.mode | MODE_FLOORS[kind])
        try:
            builder.add_entry(entry)
        except InvalidBundleError:
            problems.append(f"{quote_file_name(item.name)} has a name that cannot be stored")
    return problems


def _classify_entry(item: TarEntry) -> str | None:
    """Return the type of a bundle's entry; None for a device, a pipe or a socket, which have no content."""
    if item.kind in FILES or item.kind == tarfile.LNKTYPE:
        return FILE
    return {tarfile.DIRTYPE: FOLDER, tarfile.SYMTYPE: LINK}.get(item.kind)
