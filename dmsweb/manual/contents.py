"""The files of the manual, and its table of contents, which is the tables of `docs/contents.md`."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from capabilities.rules.product import ROOT

DOCS = ROOT / "docs"
CONTENTS = "contents"
HEADING = re.compile(r"^#+ (.+)$", re.MULTILINE)
# | [Title](folder/name.md) | topic |
ROW = re.compile(r"^\| (.+) \| (.+) \|$", re.MULTILINE)
LINK = re.compile(r"\[([^\]]+)\]\(([\w/-]+)\.md\)")


@dataclass(frozen=True, slots=True)
class ContentsEntry:
    """One page in the table of contents."""

    name: str
    title: str
    topic: str


@dataclass(frozen=True, slots=True)
class Chapter:
    """The pages for one thing that people want to do."""

    title: str
    entries: tuple[ContentsEntry, ...]


@cache
def load_chapters() -> tuple[Chapter, ...]:
    """Return each heading of the contents whose table lists pages."""
    _, *parts = HEADING.split((DOCS / f"{CONTENTS}.md").read_text(encoding="utf-8"))
    parsed = (
        Chapter(title, _parse_entries(text)) for title, text in zip(parts[::2], parts[1::2], strict=True)
    )
    return tuple(chapter for chapter in parsed if chapter.entries)


def _parse_entries(text: str) -> tuple[ContentsEntry, ...]:
    return tuple(
        ContentsEntry(name, title, topic.replace("`", ""))
        for links, topic in ROW.findall(text)
        for title, name in LINK.findall(links)
    )


def find_chapter(name: str) -> Chapter | None:
    """Return the chapter that lists the page."""
    return next(
        (chapter for chapter in load_chapters() if any(entry.name == name for entry in chapter.entries)), None
    )


@cache
def map_page_sources() -> dict[str, Path]:
    """Return the Markdown of each page by its name. Addresses are looked up here, and never joined to a path."""
    return {path.relative_to(DOCS).with_suffix("").as_posix(): path for path in sorted(DOCS.rglob("*.md"))}


@cache
def map_attachments() -> dict[str, Path]:
    """Return the pictures and documents to which pages link, by their paths in `docs/`."""
    files = (*DOCS.glob("*.json"), *DOCS.glob("pictures/*"))
    return {path.relative_to(DOCS).as_posix(): path for path in files}
