"""Reads the results of a running job for a snapshot, and notices files that change meanwhile.

The input is one line of JSON, a `ScanRequest`. The first line of the output has the absolute `places` of the paths.
Each further line is a `ScannedEntry`. A file's content follows its line, and then comes a line with its verdict.
"""

import hashlib
import json
import os
import posixpath
import signal
import time
from collections.abc import Iterator
from contextlib import closing
from typing import Final, NotRequired, TypedDict

from workers.browse.tree import CHUNK_BYTES, FileOperationError, FolderEntry, Tree
from workers.browse.walker import Walker
from workers.browse.writers import detect_writer

# Entries without content: a file whose signature the request lists, and anything that vanished or cannot be read.
UNCHANGED, UNREADABLE = "unchanged", "unreadable"
# The verdicts. The content of a file that became shorter is padded with zeros.
STABLE, CHANGED, TRUNCATED = b"stable\n", b"changed\n", b"truncated\n"
# The total time that one scan waits for files to settle.
SETTLE_BUDGET_S: Final = 30.0


class ScanRequest(TypedDict):
    """The paths to read, the signatures of files to skip, and how long an open file must stay unchanged.

    `skipped` has entries that are not read, by their paths in the output.
    """

    paths: list[str]
    skipped: NotRequired[list[str]]
    signatures: list[str]
    settle_s: float


class ScannedEntry(TypedDict, total=False):
    """A file, folder or link. Its path begins with the position of the requested path that it belongs to."""

    path: str
    type: str
    mode: int
    modified_ns: int
    size: int
    to: str
    signature: str


def scan_results(tree: Tree, workdir: str, request: ScanRequest) -> tuple[dict[str, object], Iterator[bytes]]:
    """Return the first line of the output, and the rest of it."""
    signal.signal(signal.SIGIO, signal.SIG_IGN)  # the kernel sends it to the holder of a lease
    places = [
        "/" + posixpath.normpath(posixpath.join("/", workdir, path)).lstrip("/") for path in request["paths"]
    ]
    return {"places": places}, Scanner(tree, request).scan(places)


class Scanner:
    """One scan of a job's results."""

    def __init__(self, tree: Tree, request: ScanRequest) -> None:
        self._tree = tree
        self._signatures = frozenset(request["signatures"])
        self._skipped = frozenset(request.get("skipped", ()))
        self._settle_s = request["settle_s"]
        self._budget_s = SETTLE_BUDGET_S

    def scan(self, places: list[str]) -> Iterator[bytes]:
        """Yield the entries at and below those places that exist."""
        for position, place in enumerate(places):
            try:
                top = self._tree.require_entry(place)
            except FileOperationError, OSError:
                continue
            if top.name != ".":  # the whole container is no result
                yield from self._scan_tree(top, str(position))

    def _scan_tree(self, top: FolderEntry, name: str) -> Iterator[bytes]:
        walker = Walker(
            self._tree,
            settle_s=self._settle_s,
            is_skipped=self._skipped.__contains__,
            needs_content=lambda path, status: compute_signature(path, status) not in self._signatures,
        )
        with closing(walker.walk(top, name)) as entries:
            for entry in entries:
                place, path = entry.place, entry.path
                if entry.error or place.status is None:
                    yield _encode_entry({"path": path, "type": UNREADABLE})
                elif self._tree.is_withheld(place):
                    continue
                elif place.kind == "file":
                    yield from self._scan_file(entry.handle, place.status, path)
                elif place.kind == "link":
                    yield _encode_entry({"path": path, "type": "link", "to": entry.link_target})
                elif place.kind == "folder" and place.status.st_dev not in self._tree.closed:
                    yield _encode_entry(_describe_entry(path, "folder", place.status))

    def _scan_file(self, handle: int, status: os.stat_result, path: str) -> Iterator[bytes]:
        if handle < 0:
            yield _encode_entry(
                {"path": path, "type": UNCHANGED, "signature": compute_signature(path, status)}
            )
            return
        # The handle keeps this version, even if the job renames a newer one over it.
        status = os.fstat(handle)
        scanned = _describe_entry(path, "file", status) | {"size": status.st_size}
        # Timestamps are coarse, so a file that was just written could change again and keep its signature.
        if not self._compute_unsettled_s(status):
            scanned["signature"] = compute_signature(path, status)
        yield _encode_entry(scanned)
        yield from self._read_content(handle, status)

    def _read_content(self, handle: int, status: os.stat_result) -> Iterator[bytes]:
        """Yield exactly the announced number of bytes, and then the verdict."""
        is_truncated = False
        for offset in range(0, status.st_size, CHUNK_BYTES):
            size = min(CHUNK_BYTES, status.st_size - offset)
            try:
                data = os.pread(handle, size, offset)
            except OSError:
                data = b""
            is_truncated |= len(data) < size
            yield data.ljust(size, b"\0")
        if is_truncated:
            yield TRUNCATED
        else:
            yield STABLE if self._is_stable(handle, status) else CHANGED

    def _is_stable(self, handle: int, before: os.stat_result) -> bool:
        """Return whether the file is as it was before the read. Its writer may only be pausing, so wait for that."""
        if (wait_s := self._compute_unsettled_s(before)) and detect_writer(handle) is not False:
            self._budget_s -= wait_s
            if self._budget_s < 0:
                return False
            time.sleep(wait_s)
        after = os.fstat(handle)
        return (after.st_size, after.st_mtime_ns) == (before.st_size, before.st_mtime_ns)

    def _compute_unsettled_s(self, status: os.stat_result) -> float:
        """Return how much longer the file has to stay unchanged."""
        return min(self._settle_s, max(0.0, status.st_ctime + self._settle_s - time.time()))


def _describe_entry(path: str, kind: str, status: os.stat_result) -> ScannedEntry:
    return {"path": path, "type": kind, "mode": status.st_mode, "modified_ns": status.st_mtime_ns}


def _encode_entry(entry: ScannedEntry) -> bytes:
    return json.dumps(entry).encode() + b"\n"


def compute_signature(path: str, status: os.stat_result) -> str:
    """Return a short text that changes whenever the file at this path does."""
    identity = (path, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    return hashlib.blake2b(ascii(identity).encode(), digest_size=12).hexdigest()
