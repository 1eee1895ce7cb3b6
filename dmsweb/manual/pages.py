"""The manual's table of contents, its pages as HTML, and the search in their sections.

A process renders a page when somebody first reads it, so the manual needs no build and adds nothing to a site's start.
"""

import posixpath
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from django.urls import reverse
from django.utils.safestring import SafeString
lazy from markdown_it import MarkdownIt

from capabilities.rules.product import CHANGELOG, ROOT

if TYPE_CHECKING:
    from markdown_it.token import Token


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


WORDS_MAX = 8
EXCERPT_BEFORE, EXCERPT_LENGTH = 60, 240


@dataclass(frozen=True, slots=True)
class ManualSection:
    """A heading, and the plain text up to the next one."""

    level: int
    title: str
    anchor: str
    text: str


@dataclass(frozen=True, slots=True)
class ManualPage:
    """One page of the manual. Its first section has its title."""

    name: str
    html: SafeString
    sections: tuple[ManualSection, ...]

    @property
    def title(self) -> str:
        """The page's first heading."""
        return self.sections[0].title

    @property
    def outline(self) -> list[ManualSection]:
        """The main sections below the title."""
        return [section for section in self.sections if section.level == 2]


@cache
def load_manual_page(name: str) -> ManualPage:
    """Return the page that `map_page_sources` has under this name."""
    return parse_manual_page(name, read_page(name))


def parse_manual_page(name: str, markdown: str) -> ManualPage:
    """Return the page with this text. HTML in the text is shown as text."""
    reader = MarkdownIt("commonmark", {"html": False}).enable("table")
    tokens = reader.parse(markdown)
    sections = tuple(_extract_sections(tokens))
    _label_cells(tokens)
    for token in tokens:
        _relink(token.children or [], posixpath.dirname(name))
    return ManualPage(name, SafeString(reader.renderer.render(tokens, reader.options, {})), sections)


def format_heading_anchor(title: str) -> str:
    """Return the anchor that a heading has on GitHub, so that the same links work everywhere."""
    return re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-")


def _extract_sections(tokens: Sequence[Token]) -> Iterator[ManualSection]:
    """Yield the sections, and give each heading its anchor."""
    seen: Counter[str] = Counter()
    starts = [place for place, token in enumerate(tokens) if token.type == "heading_open"]
    for start, end in pairwise([*starts, len(tokens)]):
        title = _extract_text(tokens[start + 1])
        slug = format_heading_anchor(title)
        anchor = f"{slug}-{seen[slug]}" if seen[slug] else slug
        seen[slug] += 1
        tokens[start].attrSet("id", anchor)
        text = " ".join(" ".join(map(_extract_text, tokens[start + 2 : end])).split())
        yield ManualSection(int(tokens[start].tag[1]), title, anchor, text)


def _extract_text(token: Token) -> str:
    if token.children is not None:
        return "".join(map(_extract_text, token.children))
    return " " if token.type == "softbreak" else token.content


def _label_cells(tokens: Sequence[Token]) -> None:
    """Give each cell the name of its column: on a phone, a row is a card without the table's head."""
    columns: list[str] = []
    column = 0
    for token, content in pairwise(tokens):
        if token.type == "table_open":
            columns = []
        elif token.type == "th_open":
            columns.append(_extract_text(content))
            token.attrs = {}  # an alignment would be an inline style, which the site's policy forbids
        elif token.type == "tr_open":
            column = 0
        elif token.type == "td_open":
            token.attrs = {"data-label": columns[column]}
            column += 1


def _relink(tokens: Sequence[Token], folder: str) -> None:
    """Lead links and pictures to their addresses in Help. A link to another file of the source names that file."""
    tag = "a"
    for token in tokens:
        if token.type == "image":
            token.attrSet("src", _resolve_link(str(token.attrs["src"]), folder))
        elif token.type == "link_open":
            target = str(token.attrs["href"])
            address = _resolve_link(target, folder)
            token.tag = tag = "a" if address else "span"
            token.attrs = {"href": address} if address else {"title": f"In the source: {target.lstrip('./')}"}
        elif token.type == "link_close":
            token.tag = tag


def _resolve_link(target: str, folder: str) -> str:
    """Return where a link of a page in `folder` leads in Help; empty if the site does not have that file."""
    parts = urlsplit(target)
    if parts.scheme or not parts.path:
        return target
    path = posixpath.normpath(posixpath.join(folder, parts.path))
    name = path.removesuffix(".md")
    if name in map_page_sources():
        return reverse("help-page", args=[name], fragment=parts.fragment or None)
    return reverse("help-file", args=[path]) if path in map_attachments() else ""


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


@dataclass(frozen=True, slots=True)
class SearchHit:
    """A section that contains all words. Every second piece of `excerpt` is one of them."""

    page: ManualPage
    section: ManualSection
    excerpt: list[str]


def search_manual(pages: Iterable[ManualPage], query: str) -> list[SearchHit]:
    """Return the sections with all words of the query, the best first. Of equal ones, the earlier page comes first."""
    words = query.lower().split()[:WORDS_MAX]
    if not words:
        return []
    scored = [(_score(page, section, words), page, section) for page in pages for section in page.sections]
    scored.sort(key=lambda candidate: -candidate[0])
    return [
        SearchHit(page, section, _build_excerpt(section.text, words))
        for score, page, section in scored
        if score
    ]


def _score(page: ManualPage, section: ManualSection, words: Sequence[str]) -> int:
    """Return 0 if a word is missing. A word counts most in the heading, and a long text cannot outweigh that."""
    title, heading, text = page.title.lower(), section.title.lower(), section.text.lower()
    scores = [10 * (word in heading) + 3 * (word in title) + min(text.count(word), 4) for word in words]
    return sum(scores) if all(scores) else 0


def _build_excerpt(text: str, words: Sequence[str]) -> list[str]:
    """Return the text around the first of the words, split at each of them."""
    pattern = re.compile(f"({'|'.join(map(re.escape, words))})", re.IGNORECASE)
    first = pattern.search(text)
    start = text.rfind(" ", 0, max(0, first.start() - EXCERPT_BEFORE)) + 1 if first else 0
    end = text.find(" ", start + EXCERPT_LENGTH)
    return pattern.split(("… " if start else "") + (text[start:] if end < 0 else f"{text[start:end]} …"))
