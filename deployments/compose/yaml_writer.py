"""Write an ensemble as YAML for people: with comments, and with quotes only where they are needed."""

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from deployments.ensemble.problems import Problem
from deployments.ensemble.text.placeholders import escape_placeholders
from deployments.ensemble.text.scalars import NotFiniteError, resolve_scalar

_PLAIN = re.compile(r"[A-Za-z0-9_/.][A-Za-z0-9_/.@+-]*(?::[A-Za-z0-9_/.@+-]+)*")
_ESCAPED = re.compile("[\x7f-\x9f\u2028\u2029\ufeff\ud800-\udfff\ufffe\uffff]")
_BREAKS = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029\ufeff\ud800-\udfff\ufffe\uffff]+")
# Comments are cut off after this many characters.
_LONGEST = 300


class CommentedText(str):
    """A text with a comment behind it."""

    note: str = ""

    @classmethod
    def with_comment(cls, text: str, note: str) -> CommentedText:
        """Return `text` with the comment `note`."""
        commented = cls(text)
        commented.note = note
        return commented


def format_yaml_scalar(value: Any) -> str:
    """Return one value as YAML."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int):
        return str(value)
    text = escape_placeholders(str(value))
    if _PLAIN.fullmatch(text) and len(text) < 120:
        if isinstance(value, CommentedText):
            return text
        try:
            if isinstance(resolve_scalar(text), str):
                return text
        except NotFiniteError:
            pass
    quoted = json.dumps(text, ensure_ascii=False)
    return _ESCAPED.sub(lambda match: f"\\u{ord(match[0]):04x}", quoted)


def format_yaml_lines(value: Any, indent: int = 0) -> list[str]:
    """Return a map or a list as lines of block YAML; lists of plain words stay on one line."""
    blank = " " * indent
    output: list[str] = []
    if isinstance(value, Mapping):
        for key, item in value.items():
            output += _format_field(f"{blank}{format_yaml_scalar(key)}:", item, indent)
        return output
    for item in value:
        if isinstance(item, Mapping) and item:
            rows = format_yaml_lines(item, indent + 2)
            output.append(f"{blank}- {rows[0].lstrip()}")
            output += rows[1:]
        else:
            output.append(f"{blank}- {_format_inline(item)}")
    return output


def estimate_min_yaml_bytes(value: Any) -> int:
    """Return a size that the YAML of a value has at least, without writing it."""
    if isinstance(value, Mapping):
        return sum(len(key) + estimate_min_yaml_bytes(item) for key, item in value.items()) + 2
    if isinstance(value, list):
        return sum(map(estimate_min_yaml_bytes, value)) + 2
    return len(str(value)) + 2


def _format_field(head: str, item: Any, indent: int) -> list[str]:
    if isinstance(item, Mapping) and item:
        return [head, *format_yaml_lines(item, indent + 2)]
    if isinstance(item, Sequence) and not isinstance(item, str) and item:
        short = _format_inline(item)
        if not any(isinstance(row, Mapping) for row in item) and len(head) + len(short) < 110:
            return [f"{head} {short}"]
        return [head, *format_yaml_lines(item, indent + 2)]
    note = f"  # {sanitize_comment(item.note)}" if isinstance(item, CommentedText) and item.note else ""
    return [f"{head} {_format_inline(item)}{note}"]


def _format_inline(item: Any) -> str:
    if isinstance(item, Mapping):
        return (
            "{"
            + ", ".join(f"{format_yaml_scalar(key)}: {_format_inline(value)}" for key, value in item.items())
            + "}"
        )
    if isinstance(item, Sequence) and not isinstance(item, str):
        return (
            "["
            + ", ".join(
                format_flow_scalar(row) if not isinstance(row, Mapping) else _format_inline(row)
                for row in item
            )
            + "]"
        )
    return format_yaml_scalar(item)


def format_flow_scalar(value: Any) -> str:
    """Return a value for a list in brackets: texts are in quotes, because a comma would end them."""
    plain = format_yaml_scalar(value)
    if isinstance(value, str) and not plain.startswith('"'):
        return json.dumps(plain)
    return plain


def sanitize_comment(text: str) -> str:
    """Return `text` on one line, so that it cannot end its comment."""
    return _BREAKS.sub(" ", text)[:_LONGEST]


def format_comment_block(title: str, problems: Iterable[Problem]) -> list[str]:
    """Return a block of comments, or no lines if there are no problems."""
    rows = []
    for item in problems:
        place = f"{sanitize_comment(item.file)} line {item.line}" if item.file else f"line {item.line}"
        rows.append(f"#   {place}: {sanitize_comment(item.path)}: {sanitize_comment(item.message)}")
    return [f"# {title}", *rows, "#"] if rows else []
