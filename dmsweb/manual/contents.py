"""The files of the manual, and its table of contents, which is the tables of `docs/contents.md`."""

import re
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from capabilities.rules.product import CHANGELOG, ROOT

DOCS = ROOT / "docs"
# Contributors read these pages in the repository. They are no part of the manual.
DEVELOPMENT = DOCS / "development"
CONTENTS = "contents"
CHANGELOG_PAGE = "changelog"
COMMENT_LINE = re.compile(r"^<!--.*-->\n", re.MULTILINE)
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
    _, *parts = HEADING.split(read_page(CONTENTS))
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
    paths = sorted(path for path in DOCS.rglob("*.md") if not path.is_relative_to(DEVELOPMENT))
    pages = {path.relative_to(DOCS).with_suffix("").as_posix(): path for path in paths}
    return pages | {CHANGELOG_PAGE: CHANGELOG}


def read_page(name: str) -> str:
    """Return the Markdown of a page, with links that work within the manual."""
    path = map_page_sources()[name]
    markdown = read_root_page(path) if path.parent == ROOT else path.read_text(encoding="utf-8")
    return redirect_changelog_links(markdown)


def read_root_page(path: Path) -> str:
    """Return a page that lies beside `docs/`, as if it lay in it. Help would show its comments as text."""
    markdown = COMMENT_LINE.sub("", path.read_text(encoding="utf-8"))
    return re.sub(r"\]\((?!\w+:|#)", "](../", markdown).replace("](../docs/", "](")


def redirect_changelog_links(markdown: str) -> str:
    """Lead the links to the changelog, which lies beside `docs/`, to its page in the manual."""
    return markdown.replace(f"../{CHANGELOG.name}", f"{CHANGELOG_PAGE}.md")


@cache
def map_attachments() -> dict[str, Path]:
    """Return the pictures and documents to which pages link, by their paths in `docs/`."""
    files = (*DOCS.glob("*.json"), *DOCS.glob("pictures/*"))
    return {path.relative_to(DOCS).as_posix(): path for path in files}
