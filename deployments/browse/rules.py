"""The work on files that people can ask for, and what a page may show of a file."""

import csv
import io
import itertools
from typing import Any, Final, Literal, get_args

from capabilities.rules.refusal import Refusal

FileWork = Literal["look", "read", "pack", "unpack", "delete", "folder"]
# The work for an SSH connection, which is done as the container's user.
SshWork = Literal["sftp", "agent"]
FOR_SSH: Final = frozenset(get_args(SshWork))
# The search for files by name in a running allocation.
SearchWork = Literal["find"]
# The note to a running job that its next stop is a person's Ctrl-C. It takes the same way to the job's machine.
Interrupting = Literal["interrupt"]
INTERRUPT: Final = "interrupt"
Act = Literal["", FileWork, SshWork, SearchWork, Interrupting]
# The work at the two ends of a transfer. Its path is the volume, or SEED for the record of its first files.
CopyWork = Literal["send", "receive"]
COPYING: Final = frozenset(get_args(CopyWork))
# The work at the volume's end of `volumes sync`, which a person's computer leads. Its path is a folder of the volume.
SyncWork = Literal["upload", "download"]
SYNCING: Final = frozenset(get_args(SyncWork))
SEED: Final = "/seed"
# The work that keeps the files of an allocation as they are, until its input ends.
Pausing = Literal["pause"]
PAUSE: Final = "pause"
# The work that reads the results of a running job for a snapshot. Only the node itself requests it.
SCAN: Final = "scan"
READING: Final = frozenset({"look", "read", "pack"})
# Open pages repeat this work every few seconds, so the audit log has it once an hour.
LISTING: Final = frozenset({"look", "find"})
POLLED: Final = frozenset({*LISTING, "read"})
CHANGING: Final = frozenset({"unpack", "delete", "folder", "upload", *FOR_SSH})
ACTION_LABELS: Final = {
    "unpack": "upload to",
    "pack": "download",
    "find": "search in",
    "folder": "new folder",
    "upload": "sync to",
    "download": "sync from",
    "sftp": "sftp in",
    "agent": "SSH agent in",
    INTERRUPT: "Ctrl-C in",
    PAUSE: "pause for a backup of",
}
PATH_MAX: Final = 4_096
ENTRIES_MAX: Final = 10_000
# A page shows this much of a table, and of any text.
ROWS_MAX, COLUMNS_MAX, SNIFFED_CHARS = 200, 50, 8_192
SHOWN_BYTES: Final = 262_144
PICTURE_MAX_BYTES: Final = 64 << 20
# Pictures that every browser draws, by their first bytes. SVG is not among them: it is a document with programs.
PICTURES: Final = (
    (b"\x89PNG\r\n\x1a\n", "image/png"),
    (b"\xff\xd8\xff", "image/jpeg"),
    (b"GIF87a", "image/gif"),
    (b"GIF89a", "image/gif"),
    (b"BM", "image/bmp"),
)


def describe_file_action(act: str, path: str) -> str:
    """Return the work as words for people."""
    return f"{ACTION_LABELS.get(act, act)} {path}"


def validate_file_path(path: str) -> str:
    """Return an absolute path for `path`. Raise Refusal if it cannot be a path."""
    if "\0" in path or len(path.encode("utf-8", "surrogateescape")) > PATH_MAX:
        raise Refusal("invalid_request", f"{path[:80]!r} cannot be the path of a file", status=400)
    return path if path.startswith("/") else f"/{path}"


def detect_image_type(head: bytes) -> str:
    """Return the media type of a picture from its first bytes; empty for everything else."""
    if head[:4] == b"RIFF" and head[8:12] == b"WEBP":
        return "image/webp"
    return next((kind for first, kind in PICTURES if head.startswith(first)), "")


def parse_table_preview(text: str, name: str) -> list[list[str]] | None:
    """Return the first rows of a file with comma-separated values or the like, or None if its name is another."""
    if not name.lower().endswith((".csv", ".tsv")):
        return None
    try:
        dialect: Any = csv.Sniffer().sniff(text[:SNIFFED_CHARS], delimiters=",;\t|")
    except csv.Error:
        dialect = "excel-tab" if name.lower().endswith(".tsv") else "excel"
    try:
        rows = csv.reader(io.StringIO(text, newline=""), dialect)
        return [row[:COLUMNS_MAX] for row in itertools.islice(rows, ROWS_MAX)]
    except csv.Error:
        return None


def decode_text_preview(head: bytes, *, whole: bool) -> str | None:
    """Return the beginning of a file as text, or None if it is none. Without `whole`, the last character may be cut."""
    if b"\0" in head:
        return None
    for cut in (0,) if whole else (0, 1, 2, 3):
        try:
            return head[: len(head) - cut].decode("utf-8-sig")
        except UnicodeDecodeError:
            continue
    return None
