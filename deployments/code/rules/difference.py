"""Compares the uploads of two jobs. Times, modes and the results of earlier runs do not count."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Literal

from deployments.code.rules.files import EarlierResultPaths, is_code_entry
from deployments.formats.bundle import compute_chunk_digest
from deployments.formats.entries import FOLDER, BundleEntry

MARK_LENGTH: Final = 7
Change = Literal["added", "changed", "removed"]


@dataclass(frozen=True, slots=True)
class ProjectFiles:
    """The files and links of an upload by their paths: the person's own, and the results of earlier runs."""

    own: dict[bytes, BundleEntry]
    earlier: dict[bytes, BundleEntry]

    @classmethod
    def split(cls, entries: Iterable[BundleEntry], results: EarlierResultPaths) -> ProjectFiles:
        """Return the files among the entries."""
        files = cls({}, {})
        for entry in entries:
            if entry.type != FOLDER:
                (files.earlier if entry.path in results else files.own)[entry.path] = entry
        return files

    @property
    def code(self) -> dict[bytes, BundleEntry]:
        """The person's code and settings."""
        return {path: entry for path, entry in self.own.items() if is_code_entry(entry)}

    def compute_mark(self) -> str:
        """Return a short text that is the same for uploads with the same code."""
        lines = (b"%b\0%b\0" % (path, _describe_content(entry)) for path, entry in self.code.items())
        return compute_chunk_digest(b"".join(lines))[:MARK_LENGTH]


@dataclass(frozen=True, slots=True)
class ChangedEntry:
    """A path that differs, with what each upload has there."""

    path: bytes
    before: BundleEntry | None
    after: BundleEntry | None
    is_code: bool

    @property
    def change(self) -> Change:
        """The kind of the difference."""
        if self.before and self.after:
            return "changed"
        return "added" if self.after else "removed"


def list_changed_entries(before: ProjectFiles, after: ProjectFiles) -> list[ChangedEntry]:
    """Return the paths that differ: first the code, as the marks see it, and then the person's other files."""
    old_code, new_code = before.code, after.code
    code_paths = old_code.keys() | new_code.keys()
    changes = [
        ChangedEntry(path, old_code.get(path), new_code.get(path), True) for path in sorted(code_paths)
    ]
    # A file that a run has replaced is no change of the person's. A result that the person has edited is one.
    for path in sorted((before.own.keys() | after.own.keys()) - code_paths - after.earlier.keys()):
        old = before.own.get(path) or before.earlier.get(path)
        changes.append(ChangedEntry(path, old, after.own.get(path), False))
    return [entry for entry in changes if _describe_content(entry.before) != _describe_content(entry.after)]


def _describe_content(entry: BundleEntry | None) -> bytes:
    return " ".join((entry.type, *entry.chunks)).encode() + entry.to if entry else b""
