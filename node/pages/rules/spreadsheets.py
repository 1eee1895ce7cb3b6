"""Tables as CSV."""

import csv
import io
import json
import re
from collections.abc import Iterable, Mapping
from typing import IO, Any

# A spreadsheet takes a cell that begins like this for a formula.
FORMULA = ("=", "+", "-", "@", "\t", "\r")
NEGATIVE_NUMBER = re.compile(r"-([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]+)?")


def format_csv(rows: Iterable[Mapping[str, Any]]) -> str:
    """Return the text that `write_csv` writes."""
    out = io.StringIO()
    write_csv(out, rows)
    return out.getvalue()


def write_csv(out: IO[str], rows: Iterable[Mapping[str, Any]]) -> None:
    """Write a table with a header. Nested values are JSON, and no cell is a formula for a spreadsheet."""
    writer = csv.writer(out)
    head: list[str] = []
    for row in rows:
        if not head:
            head = list(row)
            writer.writerow(map(_format_cell, head))
        writer.writerow(_format_cell(row[name]) for name in head)


def _format_cell(value: Any) -> str:
    if value is None or value is False:
        return ""
    text = json.dumps(value, ensure_ascii=False) if isinstance(value, dict | list) else str(value)
    return f"'{text}" if text.startswith(FORMULA) and not NEGATIVE_NUMBER.fullmatch(text) else text
