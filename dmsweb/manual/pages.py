"""Turns the Markdown of a page into HTML and into sections for the search.

A process does so when somebody first reads the page, so the manual needs no build and adds nothing to a site's start.
"""

import posixpath
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import pairwise
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from django.urls import reverse
from django.utils.safestring import SafeString
lazy from markdown_it import MarkdownIt

from dmsweb.manual.contents import map_attachments, map_page_sources, read_page

if TYPE_CHECKING:
    from markdown_it.token import Token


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
