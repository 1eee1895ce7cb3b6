"""The manifest of one path of a job's results, as a client gets it. Each line is a JSON document.

    {"version": "9f86d0..", "attempt": 1, "path": "/work/out", "entries": 2, "knows_upload": true, "deleted": 1}
    {"deleted":"old.pt"}
    {"path":".","type":"folder","mode":493,"uploaded":true}
    {"path":"model.pt","type":"file","mode":420,"size":5,"parts":["2cf24d.."]}

The entries are those of a bundle, but a single file is called `.`, and a link may lead anywhere. `uploaded` marks a
folder, or an unchanged file, that the job got with its upload. Another site has written the names, so the reader
checks all of it. The uploaded paths that the job has deleted come first, and only if the client asks for them.
"""

import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from typing import Final, NamedTuple, Self

from deployments.formats.entries import (
    FILE,
    LINK,
    ROOT,
    SIZE_MAX,
    BundleEntry,
    InvalidBundleError,
    decode_file_name,
    is_digest,
    is_target,
    validate_entry_stream,
)

# Their digests fit into the address of a request, also behind a proxy.
CHUNKS_PER_DOWNLOAD_MAX: Final = 50
_UPLOADED_END: Final = b',"uploaded":true}'


@dataclass(frozen=True, slots=True)
class ManifestHeader:
    """The first line. `path` is absolute and has no links. Without `knows_upload`, no entry is marked `uploaded`."""

    version: str
    attempt: int
    path: str
    entries: int
    knows_upload: bool
    deleted: int = 0
    # The DID of the lender on whose machine the job ran; empty for this site's own.
    site: str = ""

    def to_json_line(self) -> bytes:
        return json.dumps(asdict(self)).encode() + b"\n"

    @classmethod
    def parse(cls, line: bytes) -> Self:
        """Raise InvalidBundleError if the line is no header."""
        document = _load_line(line)
        match {"deleted": 0, "site": ""} | document:
            case {
                "version": str(version),
                "attempt": int(attempt),
                "path": str(path),
                "entries": int(entries),
                "knows_upload": bool(knows_upload),
                "deleted": int(deleted),
                "site": str(site),
            } if is_digest(version) and path.startswith("/") and deleted >= 0:
                return cls(version, attempt, path, entries, knows_upload, deleted, site)
        raise InvalidBundleError("the manifest of the results has no valid header")


class ManifestEntry(NamedTuple):
    """An entry, and whether the job got it with its upload."""

    entry: BundleEntry
    is_uploaded: bool

    def to_json_line(self) -> bytes:
        line = self.entry.to_json_line(with_owner=False)
        return line[:-2] + _UPLOADED_END + b"\n" if self.is_uploaded else line


def format_deletion_line(path: bytes) -> bytes:
    """Return the line for a deleted path."""
    return json.dumps({"deleted": decode_file_name(path)}).encode() + b"\n"


def parse_deletion_line(line: bytes) -> str:
    """Return a deleted path. Raise InvalidBundleError if it could lead out of the results."""
    path = _load_line(line).get("deleted")
    if isinstance(path, str) and "\0" not in path and {"", ".", ".."}.isdisjoint(path.split("/")):
        with suppress(UnicodeError):
            path.encode(errors="surrogateescape")
            return path
    raise InvalidBundleError("a deleted path of the results is invalid")


def parse_manifest_entries(
    lines: Iterable[bytes], header: ManifestHeader, *, max_count: int
) -> Iterator[ManifestEntry]:
    """Yield the entries after the header. Raise InvalidBundleError if one breaks a rule, or some are missing."""
    is_uploaded = is_single_file = False

    def iter_entries() -> Iterator[BundleEntry]:
        nonlocal is_uploaded, is_single_file
        for number, line in enumerate(lines):
            document = _load_line(line)
            is_uploaded = document.get("uploaded") is True
            if not number and (document.get("type"), document.get("path")) == (FILE, "."):
                is_single_file, document["path"] = True, FILE  # a bundle's single file has a name
            yield _parse_entry(document)

    count = 0
    for entry in validate_entry_stream(iter_entries(), most=max_count, most_bytes=SIZE_MAX):
        if not count and not is_single_file and entry.path != ROOT:
            raise InvalidBundleError("the manifest of the results does not begin at its top")
        count += 1
        yield ManifestEntry(replace(entry, path=ROOT) if is_single_file else entry, is_uploaded)
    if count != header.entries:
        raise InvalidBundleError("the manifest of the results is not whole")


def _parse_entry(document: dict[str, object]) -> BundleEntry:
    if document.get("type") != LINK:
        return BundleEntry.from_document(document)
    entry = BundleEntry.from_document(document | {"to": "."})
    with suppress(UnicodeError):
        text = document.get("to")
        if isinstance(text, str) and is_target(target := text.encode("utf-8", "surrogateescape")):
            return replace(entry, to=target)
    raise InvalidBundleError("a link of the results has no valid target")


def _load_line(line: bytes) -> dict[str, object]:
    try:
        document = json.loads(line)
    except ValueError, RecursionError:
        document = None
    if not isinstance(document, dict):
        raise InvalidBundleError("a line in the manifest of the results is no JSON object")
    return document
