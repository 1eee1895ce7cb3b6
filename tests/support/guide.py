"""Reads the examples out of the guide.

A fenced block whose first line is a comment with a path is a file. Each line of a block `sh` is a command. Indented
commands need something that a test lacks, such as a second site, and are only checked for their options.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from dmsweb.manual.contents import load_chapters, map_page_sources

FENCED = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


@dataclass(frozen=True, slots=True)
class Saved:
    """A file that the reader saves."""

    path: str
    text: str


@dataclass(frozen=True, slots=True)
class Typed:
    """A line that the reader types."""

    line: str


def guide_pages() -> list[Path]:
    """Return the pages of the guide in the order of the contents."""
    guide = (chapter for chapter in load_chapters() if chapter.title.startswith("Guide"))
    return [map_page_sources()[entry.name] for chapter in guide for entry in chapter.entries]


def steps_of(page: Path) -> Iterator[Saved | Typed]:
    """Yield what the reader of a page does, in its order."""
    for language, text in FENCED.findall(page.read_text(encoding="utf-8")):
        if language == "sh":
            yield from map(Typed, text.splitlines())
        else:
            named = re.match(r"# (\S+)\n", text)
            assert named, f"{page.name}: a file begins with a comment that has its path"
            yield Saved(named[1], text)
