"""Compares and merges the texts of versions, line by line."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from difflib import SequenceMatcher
from os.path import commonprefix
from typing import Final

CONTEXT: Final = 3
ROWS_MAX: Final = 1_000
LINE_MAX: Final = 400
# The time of a comparison grows with the square of the lines. A longer stretch counts as replaced as a whole.
COMPARED_MAX: Final = 3_000
SAME, GONE, NEW, SKIPPED = "same", "gone", "new", "skipped"
WORDS: Final = re.compile(r"[\w.${}-]+|.", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Hunk:
    """The lines that take the place of those from `start` up to `end`."""

    start: int
    end: int
    lines: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Row:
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
        begin = len(commonprefix([own, other]))
        end = len(own) - len(commonprefix([own[begin:][::-1], other[begin:][::-1]]))
        if not "".join(own[:begin] + own[end:]).strip():
            return self.text, "", ""
        return "".join(own[:begin]), "".join(own[begin:end]), "".join(own[end:])


@dataclass(frozen=True, slots=True)
class TextDifference:
    """The first rows of a difference, and how many lines come and go in all."""

    rows: list[Row]
    added: int
    removed: int
    cut: bool


def text_difference(before: str, after: str) -> TextDifference:
    """Return the lines that differ, with some around them."""
    old = _lines(before)
    hunks = _hunks(old, _lines(after))
    rows: list[Row] = []
    at = shift = 0

    def same(start: int, end: int) -> None:
        rows.extend(Row(SAME, _short(old[n]), n + 1, n + 1 + shift) for n in range(start, end))

    for number, hunk in enumerate(hunks):
        shown = min(at + CONTEXT, hunk.start) if number else 0
        same(at, shown)
        if hunk.start - CONTEXT > shown:
            rows.append(Row(SKIPPED))
        same(max(shown, hunk.start - CONTEXT), hunk.start)
        gone, new = [_short(line) for line in old[hunk.start : hunk.end]], list(map(_short, hunk.lines))
        paired = len(gone) == len(new)
        rows += (
            Row(GONE, line, before=hunk.start + n + 1, other=new[n] if paired else "")
            for n, line in enumerate(gone)
        )
        rows += (
            Row(NEW, line, after=hunk.start + shift + n + 1, other=gone[n] if paired else "")
            for n, line in enumerate(new)
        )
        at, shift = hunk.end, shift + len(hunk.lines) - (hunk.end - hunk.start)
    if hunks:
        same(at, min(at + CONTEXT, len(old)))
    added, removed = sum(len(one.lines) for one in hunks), sum(one.end - one.start for one in hunks)
    return TextDifference(rows[:ROWS_MAX], added, removed, len(rows) > ROWS_MAX)


def merged(base: str, mine: str, theirs: str) -> str | None:
    """Return the text with the changes of both, or None if they changed the same place differently."""
    old = _lines(base)
    hunks = {*_hunks(old, _lines(mine)), *_hunks(old, _lines(theirs))}
    lines: list[str] = []
    last = Hunk(-1, 0, ())
    for hunk in sorted(hunks, key=lambda one: (one.start, one.end)):
        if hunk.start < last.end or hunk.start == last.start:
            return None
        lines += (*old[last.end : hunk.start], *hunk.lines)
        last = hunk
    return "\n".join([*lines, *old[last.end :]]) + "\n"


def _hunks(old: list[str], new: list[str]) -> list[Hunk]:
    head = tail = 0
    most = min(len(old), len(new))
    while head < most and old[head] == new[head]:
        head += 1
    while tail < most - head and old[-1 - tail] == new[-1 - tail]:
        tail += 1
    before, after = old[head : len(old) - tail], new[head : len(new) - tail]
    if max(len(before), len(after)) > COMPARED_MAX:
        return [Hunk(head, head + len(before), tuple(after))]
    codes = SequenceMatcher(None, before, after).get_opcodes()
    return [Hunk(head + a, head + b, tuple(after[c:d])) for kind, a, b, c, d in codes if kind != "equal"]


def _lines(text: str) -> list[str]:
    return text.replace("\r\n", "\n").removesuffix("\n").split("\n") if text else []


def _short(line: str) -> str:
    return line if len(line) <= LINE_MAX else f"{line[:LINE_MAX]}…"
