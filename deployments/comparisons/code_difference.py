"""The difference between the code of two runs, for the page, the REST API and a continued job."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.code.rules.difference import Change, ChangedEntry, list_changed_entries
from deployments.code.selectors import CodeVersion, get_code_version
from deployments.formats.entries import LINK, BundleEntry
from deployments.scripts.pins import Pins
from deployments.updates.rules.text_diff import TextDifference, compute_text_difference, format_unified_hunks

FILES_MAX: Final = 1_000
TEXTS_MAX: Final = 50
TEXT_MAX_BYTES: Final = 512 << 10


@dataclass(frozen=True, slots=True)
class ChangedFile:
    """A file that differs. Only code has its `text`, unless it is binary or long, or too many files differ."""

    path: str
    change: Change
    is_code: bool
    text: TextDifference | None

    @property
    def patch(self) -> str:
        """The hunks of a unified diff."""
        return format_unified_hunks(self.text) if self.text else ""


@dataclass(frozen=True, slots=True)
class CodeDifference:
    """The first of `total` files that differ, the code first, and the versions that differ if both are known."""

    before: CodeVersion
    after: CodeVersion
    files: list[ChangedFile]
    total: int
    packages: TextDifference | None

    @property
    def packages_patch(self) -> str:
        """The hunks of a unified diff."""
        return format_unified_hunks(self.packages) if self.packages else ""


def compare_code(identity: Identity, keys: Sequence[str]) -> CodeDifference:
    """Return how the second of two jobs differs from the first. Raise Refusal."""
    if len(keys) != 2 or not all(keys) or "\0" in "".join(keys):
        hint = "JOB@N is an earlier version of a continued job, and ARRAY#N a task"
        raise Refusal("invalid_request", "name two jobs whose code is to be compared", hint=hint)
    before, after = (get_code_version(identity, key) for key in keys)
    changes = list_changed_entries(before.files, after.files)
    files = [
        ChangedFile(
            entry.path.decode(errors="backslashreplace"),
            entry.change,
            entry.is_code,
            _compare_texts(before, after, entry) if entry.is_code and number < TEXTS_MAX else None,
        )
        for number, entry in enumerate(changes[:FILES_MAX])
    ]
    return CodeDifference(before, after, files, len(changes), _compare_packages(before, after))


def _compare_texts(before: CodeVersion, after: CodeVersion, entry: ChangedEntry) -> TextDifference | None:
    old, new = _read_text(before, entry.before), _read_text(after, entry.after)
    return None if old is None or new is None else compute_text_difference(old, new)


def _read_text(code: CodeVersion, entry: BundleEntry | None) -> str | None:
    if entry is None:
        return ""
    if entry.size > TEXT_MAX_BYTES:
        return None
    content = b"a link to " + entry.to if entry.type == LINK else b"".join(code.upload.store.content(entry))
    return None if b"\0" in content else content.decode(errors="backslashreplace")


def _compare_packages(before: CodeVersion, after: CodeVersion) -> TextDifference | None:
    if not (before.pins and after.pins):
        return None
    old, new = _format_versions(before.pins), _format_versions(after.pins)
    return None if old == new else compute_text_difference(old, new)


def _format_versions(pins: Pins) -> str:
    lines = (
        f"{name} {version} {pins.commits.get(name, '')}".rstrip() for name, version in pins.versions.items()
    )
    return "\n".join([f"Python {pins.python}", *lines])
