"""The comments at the top of a compose file that describe it as a template, such as `# slogan: A blog`."""

from __future__ import annotations

import re
from dataclasses import dataclass
from itertools import takewhile
from typing import Final

_LINE: Final = re.compile(r"# ?(title|slogan|category|tags|logo|documentation|port|ignore):(.*)")
_LINK: Final = re.compile(r"https?://[^\s/@]+(?:/\S*)?")
TEXT_MAX, WORD_MAX, TAGS_MAX, LINES_MAX = 300, 40, 20, 50


@dataclass(frozen=True, slots=True)
class Head:
    """The description of a template. `ignored`: its catalogue does not offer it."""

    title: str = ""
    slogan: str = ""
    group: str = ""
    tags: tuple[str, ...] = ()
    logo: str = ""
    documentation: str = ""
    port: int = 0
    ignored: bool = False


def head_of(text: str) -> Head:
    """Return what the first comments of a text say. A value that does not fit counts as missing."""
    lines = text.removeprefix("\ufeff").split("\n", LINES_MAX)[:LINES_MAX]
    comments = takewhile(lambda line: line.startswith(("#", "---")) or not line.strip(), lines)
    said = {match[1]: printable(match[2]) for line in comments if (match := _LINE.match(line))}
    link = said.get("documentation", "")
    return Head(
        title=said.get("title", "")[:WORD_MAX],
        slogan=said.get("slogan", "").strip('"'),
        group=next(iter(_words(said.get("category", ""))), ""),
        tags=_words(said.get("tags", ""))[:TAGS_MAX],
        logo=said.get("logo", ""),
        documentation=link if _LINK.fullmatch(link) else "",
        port=port_in(said.get("port", "").partition(",")[0]),
        ignored=said.get("ignore", "").lower() == "true",
    )


def port_in(text: str) -> int:
    """Return the port that a text is, or 0."""
    return int(text) if re.fullmatch("[0-9]{1,5}", text) and int(text) <= 65_535 else 0


def printable(text: str) -> str:
    """Return the beginning of a stranger's text without the characters that steer a terminal."""
    return "".join(filter(str.isprintable, text[:TEXT_MAX])).strip()


def _words(text: str) -> tuple[str, ...]:
    return tuple(word.strip().lower()[:WORD_MAX] for word in text.split(",") if word.strip())
