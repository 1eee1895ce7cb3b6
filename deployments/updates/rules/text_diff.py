"""Compares and merges the texts of versions, line by line."""

import re
from dataclasses import dataclass, field
from difflib import SequenceMatcher
from itertools import groupby
from typing import Final

from capabilities.rules.sequences import count_common_prefix

CONTEXT: Final = 3
ROWS_MAX: Final = 1_000
LINE_MAX: Final = 400
# The time of a comparison grows with the square of the lines. A longer stretch counts as replaced as a whole.
COMPARED_MAX: Final = 3_000
SAME, GONE, NEW, SKIPPED = "same", "gone", "new", "skipped"
SIGNS: Final = {SAME: " ", GONE: "-", NEW: "+"}
WORDS: Final = re.compile(r"[\w.${}-]+|.", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Hunk:
    """The lines that take the place of those from `start` up to `end`."""

    start: int
    end: int
    lines: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class DiffRow:
    """A line of a difference, with its numbers in both texts. `other` is the line that it replaces, or the reverse."""

    kind: str
    text: str = ""
    before: int | None = None
    after: int | None = None
    other: str = field(default="", compare=False)

    @property
    def pieces(self) -> tuple[str, str, str]:
        """The text before the words that differ from `other`, these words, and the rest."""
        own, other = WORDS.findall(self.text), WORDS.findall(self.other)
        begin = count_common_prefix(own, other)
        end = len(own) - count_common_prefix(own[begin:][::-1], other[begin:][::-1])
        if not "".join(own[:begin] + own[end:]).strip():
            return self.text, "", ""
        return "".join(own[:begin]), "".join(own[begin:end]), "".join(own[end:])


@dataclass(frozen=True, slots=True)
class TextDifference:
    """The first rows of a difference, and how many lines come and go in all."""

    rows: list[DiffRow]
    added: int
    removed: int
    cut: bool


def compute_text_difference(before: str, after: str) -> TextDifference:
    """Return the lines that differ, with some around them."""
    old = _split_lines(before)
    hunks = _compute_hunks(old, _split_lines(after))
    rows: list[DiffRow] = []
    at = shift = 0

    def add_context_rows(start: int, end: int) -> None:
        rows.extend(DiffRow(SAME, _truncate_line(old[n]), n + 1, n + 1 + shift) for n in range(start, end))

    for number, hunk in enumerate(hunks):
        shown = min(at + CONTEXT, hunk.start) if number else 0
        add_context_rows(at, shown)
        if hunk.start - CONTEXT > shown:
            rows.append(DiffRow(SKIPPED))
        add_context_rows(max(shown, hunk.start - CONTEXT), hunk.start)
        gone, new = (
            [_truncate_line(line) for line in old[hunk.start : hunk.end]],
            list(map(_truncate_line, hunk.lines)),
        )
        paired = len(gone) == len(new)
        rows += (
            DiffRow(GONE, line, before=hunk.start + n + 1, other=new[n] if paired else "")
            for n, line in enumerate(gone)
        )
        rows += (
            DiffRow(NEW, line, after=hunk.start + shift + n + 1, other=gone[n] if paired else "")
            for n, line in enumerate(new)
        )
        at, shift = hunk.end, shift + len(hunk.lines) - (hunk.end - hunk.start)
    if hunks:
        add_context_rows(at, min(at + CONTEXT, len(old)))
    added, removed = (
        sum(len(change.lines) for change in hunks),
        sum(change.end - change.start for change in hunks),
    )
    return TextDifference(rows[:ROWS_MAX], added, removed, len(rows) > ROWS_MAX)


def format_unified_hunks(difference: TextDifference) -> str:
    """Return the rows as `diff -u` prints them below the names of the files."""
    lines = []
    for is_skipped, group in groupby(difference.rows, key=lambda row: row.kind == SKIPPED):
        if not is_skipped:
            rows = list(group)
            old, new = [row.before for row in rows if row.before], [row.after for row in rows if row.after]
            lines.append(f"@@ -{min(old, default=0)},{len(old)} +{min(new, default=0)},{len(new)} @@")
            lines += (SIGNS[row.kind] + row.text for row in rows)
    return "\n".join([*lines, *(["… and more lines"] if difference.cut else [])])


def merge_three_way(base: str, ours: str, theirs: str) -> str | None:
    """Return the text with the changes of both, or None if they changed the same place differently."""
    old = _split_lines(base)
    hunks = {*_compute_hunks(old, _split_lines(ours)), *_compute_hunks(old, _split_lines(theirs))}
    lines: list[str] = []
    last = Hunk(-1, 0, ())
    for hunk in sorted(hunks, key=lambda change: (change.start, change.end)):
        if hunk.start < last.end or hunk.start == last.start:
            return None
        lines += (*old[last.end : hunk.start], *hunk.lines)
        last = hunk
    return "\n".join([*lines, *old[last.end :]]) + "\n"


def _compute_hunks(old: list[str], new: list[str]) -> list[Hunk]:
    head = tail = 0
    shorter_length = min(len(old), len(new))
    while head < shorter_length and old[head] == new[head]:
        head += 1
    while tail < shorter_length - head and old[-1 - tail] == new[-1 - tail]:
        tail += 1
    before, after = old[head : len(old) - tail], new[head : len(new) - tail]
    if max(len(before), len(after)) > COMPARED_MAX:
        return [Hunk(head, head + len(before), tuple(after))]
    codes = SequenceMatcher(None, before, after).get_opcodes()
    return [Hunk(head + a, head + b, tuple(after[c:d])) for kind, a, b, c, d in codes if kind != "equal"]


def _split_lines(text: str) -> list[str]:
    return text.replace("\r\n", "\n").removesuffix("\n").split("\n") if text else []


def _truncate_line(line: str) -> str:
    return line if len(line) <= LINE_MAX else f"{line[:LINE_MAX]}…"
