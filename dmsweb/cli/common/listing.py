"""Fits a list into a width, with one line for each entry."""

from collections.abc import Sequence
from datetime import UTC, datetime

WIDTH = 100
GAP = 2
# No column is cut below these widths. The last one has remarks, which give way first.
MIN_CELL_WIDTH, MIN_REMARK_WIDTH = 10, 24
_SPANS = (("d", 86_400), ("h", 3_600), ("min", 60))


def fit_rows_to_width(rows: Sequence[Sequence[str]], width: int | None) -> list[list[str]]:
    """Return the rows without empty columns, and with cells cut so that a line has at most `width` characters.

    The first row has the headers. With a width of None, nothing is cut.
    """
    columns = [column for column in zip(*rows, strict=True) if any(column[1:])]
    widths = [max(map(len, column)) for column in columns]
    over = 0 if width is None else sum(widths) + GAP * (len(widths) - 1) - width
    if over > 0 and any(row[-1] for row in rows[1:]):
        spared = max(0, min(over, widths[-1] - MIN_REMARK_WIDTH))
        widths[-1] -= spared
        over -= spared
    while over > 0 and (widest := max(widths)) > MIN_CELL_WIDTH:
        widths[len(widths) - 1 - widths[::-1].index(widest)] -= 1
        over -= 1
    return [list(map(_truncate_cell, row, widths, strict=True)) for row in zip(*columns, strict=True)]


def _truncate_cell(cell: str, width: int) -> str:
    return cell if len(cell) <= width else f"{cell[: width - 1]}…"


def format_age(text: str | None) -> str:
    """Return the time since a moment of a JSON document in its largest unit, such as `3 h`."""
    if not text:
        return ""
    seconds = max(0, int((datetime.now(UTC) - datetime.fromisoformat(text)).total_seconds()))
    return next((f"{seconds // size} {unit}" for unit, size in _SPANS if seconds >= size), f"{seconds} s")
