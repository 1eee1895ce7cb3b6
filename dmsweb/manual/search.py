"""Finds the sections of the manual that contain some words."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from dmsweb.manual.pages import ManualPage, ManualSection

WORDS_MAX = 8
EXCERPT_BEFORE, EXCERPT_LENGTH = 60, 240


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
