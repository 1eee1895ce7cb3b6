"""Makes a bundle of the results of a running job, from the output of `workers.browse.scanner`.

A job writes while it is read, and half a checkpoint is worse than an old one. So a file that changes meanwhile keeps
its version of the previous snapshot, or is left out. It may be about to replace another file, so such a snapshot also
keeps the files that the job has deleted. Only a growing log is taken while it changes. A new folder comes
whole or not at all.
"""

import json
import os
import posixpath
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import IO, Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import compute_chunk_digest
from deployments.formats.entries import (
    BUNDLE_CHUNK_BYTES,
    FILE,
    FOLDER,
    LINK,
    MODE_MAX,
    BundleEntry,
    InvalidBundleError,
    decode_file_name,
    format_mtime,
    include_external_links,
    quote_file_name,
)
from deployments.results.copies import TOO_LARGE
from workers.browse.scanner import CHANGED, STABLE, UNCHANGED, UNREADABLE, ScannedEntry
from workers.browse.writers import is_log_name
from workers.results.builder import ResultsBuilder
from workers.results.store import ResultsStore

LINE_MAX_BYTES: Final = 1 << 22


@dataclass(frozen=True, slots=True)
class FileSighting:
    """The content that a changing file had at a time. `fingerprint` is empty unless it could be a log."""

    at: float
    size: int = 0
    fingerprint: str = ""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot's bundle, and what the next snapshot of the same attempt needs to know about it.

    `signatures` identify the files that need not be read again. `changing` has the files that were not taken, by path.
    `is_offered`: it is fit for a copy.
    """

    digest: str = ""
    signatures: list[str] = field(default_factory=list)
    changing: dict[str, FileSighting] = field(default_factory=dict)
    is_offered: bool = False


class SnapshotBuilder:
    """Builds one snapshot in `bundle`."""

    def __init__(
        self, store: ResultsStore, bundle: ResultsBuilder, previous: Snapshot, now: float, max_bytes: int
    ) -> None:
        self._max_bytes = max_bytes
        self.bundle, self._previous, self._now = bundle, previous, now
        earlier_entries = (
            include_external_links(store.read_entries(previous.digest)) if previous.digest else ()
        )
        self._earlier = {entry.path: entry for entry in earlier_entries if entry.path[:1].isdigit()}
        self._signatures: dict[bytes, str] = {}
        self._changing: dict[str, FileSighting] = {}
        self._size = 0

    def add_scan(self, output: IO[bytes]) -> None:
        """Store the entries that follow the first line of a scan. Raise Refusal if they are too large."""
        while line := output.readline(LINE_MAX_BYTES):
            scanned: ScannedEntry = json.loads(line)
            path, kind = os.fsencode(scanned["path"]), scanned["type"]
            if self.bundle.is_skipped(path):
                self._skip_entry(scanned, output)
            elif kind == UNREADABLE:
                self._changing[scanned["path"]] = FileSighting(self._now)
            elif kind == UNCHANGED:
                self._signatures[path] = scanned["signature"]
                self.bundle.note_present([path])
                if path in self._earlier:  # otherwise it is no result
                    self._add_entry(self._earlier[path])
            elif kind == LINK:
                self._add_entry(BundleEntry(path, LINK, to=os.fsencode(scanned["to"])))
            elif kind == FOLDER:
                # Its time would make a new snapshot of each temporary file.
                self._add_entry(BundleEntry(path, FOLDER, scanned["mode"] & MODE_MAX | 0o500))
            else:
                self._receive_file(path, scanned, output)

    def _skip_entry(self, scanned: ScannedEntry, output: IO[bytes]) -> None:
        if scanned["type"] == FILE:
            for _ in _read_content(output, scanned["size"]):
                continue
            output.readline(LINE_MAX_BYTES)
        if "signature" in scanned:
            self._signatures[os.fsencode(scanned["path"])] = scanned["signature"]

    def _receive_file(self, path: bytes, scanned: ScannedEntry, output: IO[bytes]) -> None:
        size = scanned["size"]
        # Holes take no space in the store, so only this keeps them from being read for days.
        if self._size + size > self._max_bytes and not self.bundle.may_be_unchanged(path, size):
            name = quote_file_name(path.partition(b"/")[2])
            detail = f"with {name}, they are larger than the disk that the job may use"
            raise Refusal(TOO_LARGE, detail, status=413)
        chunks = self.bundle.store_content(_read_content(output, size), size)
        mode, modified = scanned["mode"] & MODE_MAX | 0o400, format_mtime(scanned["modified_ns"])
        entry = BundleEntry(path, FILE, mode, size, chunks, modified=modified)
        verdict = output.readline(LINE_MAX_BYTES)
        if verdict == STABLE:
            self._add_entry(entry)
            if "signature" in scanned:
                self._signatures[path] = scanned["signature"]
        elif verdict != CHANGED:
            self._changing[scanned["path"]] = FileSighting(self._now)
        elif self._extends_earlier_version(entry) or self._has_grown_for_long(entry):
            self._add_entry(entry)
        else:
            self._changing[scanned["path"]] = self._find_first_sighting(entry) or self._build_sighting(entry)

    def _add_entry(self, entry: BundleEntry) -> None:
        with suppress(InvalidBundleError):  # the end of the attempt reports a name that cannot be stored
            if self.bundle.add_entry(entry):
                self._size += entry.size
        if len(self.bundle.entries) > NUMBERS.results_max_count:
            raise InvalidBundleError(f"there are more than {NUMBERS.results_max_count:,} files and folders")

    def _extends_earlier_version(self, entry: BundleEntry) -> bool:
        """Return whether the earlier version is a prefix. Growth proves nothing: `torch.save` only appends, too."""
        earlier = self._earlier.get(entry.path)
        if earlier is None or not 0 < earlier.size <= entry.size:
            return False
        return self._hash_prefix(entry, earlier.size) == self._hash_prefix(earlier, earlier.size)

    def _has_grown_for_long(self, entry: BundleEntry) -> bool:
        """Return whether a text has only grown for longer than a save takes. A busy log gets its first version so."""
        sighting = self._find_first_sighting(entry)
        return bool(sighting and sighting.fingerprint and self._now - sighting.at >= NUMBERS.results_save_s)

    def _find_first_sighting(self, entry: BundleEntry) -> FileSighting | None:
        """Return what an earlier scan saw of a changing file, if the file still begins with that."""
        sighting = self._previous.changing.get(decode_file_name(entry.path))
        if sighting is None or not 0 < sighting.size <= entry.size:
            return None
        if sighting.fingerprint and sighting.fingerprint != self._hash_prefix(entry, sighting.size):
            return None
        return sighting

    def _build_sighting(self, entry: BundleEntry) -> FileSighting:
        is_text = bool(entry.size) and b"\0" not in next(self.bundle.read_content(entry))
        return FileSighting(self._now, entry.size, self._hash_prefix(entry, entry.size) if is_text else "")

    def _hash_prefix(self, entry: BundleEntry, size: int) -> str:
        whole_chunks, rest = divmod(size, BUNDLE_CHUNK_BYTES)
        last = replace(entry, chunks=entry.chunks[whole_chunks:])
        tail = next(self.bundle.read_content(last))[:rest] if rest else b""
        return compute_chunk_digest("".join(entry.chunks[:whole_chunks]).encode() + tail)

    def has_results(self, paths: Sequence[str]) -> bool:
        """Return whether anything was found at one of the paths, in this scan or an earlier one."""
        return any(top in self.bundle.entries or top in self._earlier for top in _list_top_names(paths))

    def may_lack_saved_file(self) -> bool:
        """Return whether a file is missing that is probably just being saved."""
        return any(
            self._now - sighting.at < NUMBERS.results_save_s and os.fsencode(path) not in self._earlier
            for path, sighting in self._changing.items()
        )

    def _drop_unfinished_folders(self) -> None:
        """Leave out the files of a new folder that lacks one of them: a job would continue with half a checkpoint.

        A file that the last scan has seen changing may never be finished, and no longer holds its folder back.
        """
        lacking = [
            os.fsencode(path)
            for path in self._changing.keys() - self._previous.changing.keys()
            if not is_log_name(posixpath.basename(path))
        ]
        entries = self.bundle.entries
        # A folder itself lacks files if it was being deleted.
        folders = {path if path in entries else posixpath.dirname(path) for path in lacking}
        folders = {path for path in folders if b"/" in path and path not in self._earlier}
        for path in [path for path in entries if posixpath.dirname(path) in folders] if folders else ():
            if entries[path].type != FOLDER:
                del entries[path]
                self._signatures.pop(path, None)
        for path in folders and folders - set(map(posixpath.dirname, entries)):
            entries.pop(path, None)

    def finish(self, paths: Sequence[str]) -> Snapshot:
        """Return the snapshot of the results that the ensemble lists as `paths`."""
        self._drop_unfinished_folders()
        # A job may replace its whole folder, which is then absent for a moment.
        lacks_path = any(
            top in self._earlier and top not in self.bundle.entries for top in _list_top_names(paths)
        )
        if self._changing or lacks_path:
            for entry in self._earlier.values():
                self.bundle.add_entry(entry)
        else:
            self.bundle.confirm_read_whole()
        digest = self.bundle.finish(paths).digest
        return Snapshot(digest, list(self._signatures.values()), self._changing)


def _read_content(output: IO[bytes], size: int) -> Iterator[bytes]:
    for offset in range(0, size, BUNDLE_CHUNK_BYTES):
        wanted = min(BUNDLE_CHUNK_BYTES, size - offset)
        if len(data := output.read(wanted)) < wanted:
            raise EOFError("the scan ends in the middle of a file")
        yield data


def _list_top_names(paths: Sequence[str]) -> list[bytes]:
    return [b"%d" % position for position in range(len(paths))]
