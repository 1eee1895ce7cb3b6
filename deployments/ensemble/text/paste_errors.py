"""Recognise what copying text from a web page, a chat or a word processor does to YAML.

Such characters look like blanks and quotes, but YAML takes them for text. Without a word about them, a file would mean
something else than it shows.
"""

import re

from deployments.ensemble.problems import SourcePosition

MessageAndHint = tuple[str, str]

_NAMES = {
    "\u00a0": "non-breaking space (U+00A0)",
    "\u202f": "narrow non-breaking space (U+202F)",
    "\u3000": "ideographic space (U+3000)",
    "\u200b": "invisible zero-width space (U+200B)",
    "\ufeff": "byte-order mark (U+FEFF) in the middle of the file",
}
_ODD = "\u00a0\u1680\u2000-\u200d\u202f\u205f\u2060\u3000\ufeff"
_SPACE = re.compile(f"[{_ODD}]")
# `image:` or `-` with an odd space behind it is no key and no item, but one text.
_JOINED = re.compile(rf"(?:[\w.\"'-]+:|-)[{_ODD}]")
_QUOTED = re.compile(r"[“”„«‟].*[“”»]|[‘‚‹‛].*[’›]", re.DOTALL)
# Emoji and several scripts need the joiners U+200C and U+200D.
_JOINER = re.compile(r"[\u00a0\u2000-\u200b\u202f\u205f\u2060\u3000\ufeff]")
_INDENT = re.compile(rf"[ \t]*([{_ODD}])")
_FENCE = re.compile(r"[ \t]*(?:```|~~~)")


def _describe_space(letter: str) -> str:
    return _NAMES.get(letter, f"space that is no plain one (U+{ord(letter):04X})")


def find_key_problem(text: str) -> MessageAndHint | None:
    """Return message and hint for a key with an odd space."""
    if text.isascii() or (match := _SPACE.search(text)) is None:
        return None
    shown = _SPACE.sub("", text)[:60]
    return f"beside the key {shown!r} is a {_describe_space(match[0])}", "replace it with a plain space"


def find_value_problem(text: str) -> MessageAndHint | None:
    """Return message and hint for a value without quotes that was meant as a key or an item."""
    if text.isascii() or (match := _JOINED.match(text)) is None:
        return None
    return f"behind {match[0][:-1]!r} is a {_describe_space(match[0][-1])}", "replace it with a plain space"


def find_text_problem(text: str) -> MessageAndHint | None:
    """Return message and hint for a value with typographic quotes around it or an odd space in it."""
    if text.isascii():
        return None
    if _QUOTED.fullmatch(text):
        return f"the typographic quotes of {text[:60]} belong to the text", 'write " in their place'
    if match := _JOINER.search(text):
        message = f"the text {text[:60]!r} has a {_describe_space(match[0])}, which separates no words"
        return message, "replace it with a plain space, or put the text in quotes"
    return None


def find_syntax_problem(text: str, line: int) -> tuple[SourcePosition, str, str] | None:
    """Return what is wrong with a text that is no YAML, if copying it can be the cause. `line` is the parser's."""
    rows = text.splitlines()
    for number, row in enumerate(rows, 1):
        if _FENCE.match(row):
            return (
                SourcePosition(number, 1),
                "this line is a Markdown fence and no YAML",
                "remove it, and the one at the end",
            )
        if match := _INDENT.match(row):
            return (
                SourcePosition(number, match.end()),
                f"the line begins with a {_describe_space(match[1])}",
                "indent with plain spaces",
            )
    for number in (line, line - 1):
        row = rows[number - 1] if 0 < number <= len(rows) else ""
        if "\t" in row[: len(row) - len(row.lstrip())]:
            return (
                SourcePosition(number, row.index("\t") + 1),
                "not YAML: the line is indented with a tab",
                "indent with blanks",
            )
    return None
