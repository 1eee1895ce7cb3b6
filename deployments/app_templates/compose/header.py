"""The comments at the top of a compose file that describe it as a template, such as `# slogan: A blog`."""

import re
from dataclasses import dataclass
from itertools import takewhile
from typing import Final

_LINE: Final = re.compile(r"# ?(title|slogan|category|tags|logo|documentation|port|ignore):(.*)")
_LINK: Final = re.compile(r"https?://[^\s/@]+(?:/\S*)?")
TEXT_MAX, WORD_MAX, TAGS_MAX, LINES_MAX = 300, 40, 20, 50


@dataclass(frozen=True, slots=True)
class TemplateHeader:
    """The description of a template. `ignored`: its catalogue does not offer it."""

    title: str = ""
    slogan: str = ""
    group: str = ""
    tags: tuple[str, ...] = ()
    logo: str = ""
    documentation: str = ""
    port: int = 0
    ignored: bool = False


def parse_template_header(text: str) -> TemplateHeader:
    """Return what the first comments of a text say. A value that does not fit counts as missing."""
    lines = text.removeprefix("\ufeff").split("\n", LINES_MAX)[:LINES_MAX]
    comments = takewhile(lambda line: line.startswith(("#", "---")) or not line.strip(), lines)
    values = {match[1]: strip_unprintable(match[2]) for line in comments if (match := _LINE.match(line))}
    link = values.get("documentation", "")
    return TemplateHeader(
        title=values.get("title", "")[:WORD_MAX],
        slogan=values.get("slogan", "").strip('"'),
        group=next(iter(_split_tags(values.get("category", ""))), ""),
        tags=_split_tags(values.get("tags", ""))[:TAGS_MAX],
        logo=values.get("logo", ""),
        documentation=link if _LINK.fullmatch(link) else "",
        port=parse_port_or_zero(values.get("port", "").partition(",")[0]),
        ignored=values.get("ignore", "").lower() == "true",
    )


def parse_port_or_zero(text: str) -> int:
    """Return the port that a text is, or 0."""
    return int(text) if re.fullmatch("[0-9]{1,5}", text) and int(text) <= 65_535 else 0


def strip_unprintable(text: str) -> str:
    """Return the beginning of a stranger's text without the characters that steer a terminal."""
    return "".join(filter(str.isprintable, text[:TEXT_MAX])).strip()


def _split_tags(text: str) -> tuple[str, ...]:
    return tuple(word.strip().lower()[:WORD_MAX] for word in text.split(",") if word.strip())
