"""Timelines as files: one object a line, or a table that no spreadsheet executes."""

import csv
import io
import json

from node.pages.lists import format_csv, format_json_lines

ROWS = [
    {"at": "2026-01-31T12:00:00Z", "kind": "status", "text": "=cmd()", "data": {"to": "Running"}},
    {"at": "2026-01-31T12:00:01Z", "kind": "bid", "text": 'said "ü",\nand more', "data": {}},
]


def test_json_lines_export_has_one_object_per_row() -> None:
    assert [json.loads(line) for line in format_json_lines(ROWS).splitlines()] == ROWS


def test_csv_export_has_a_header_and_escapes_formulas() -> None:
    head, first, second = csv.reader(io.StringIO(format_csv(ROWS)))
    assert head == ["at", "kind", "text", "data"]
    assert first[2:] == ["'=cmd()", '{"to": "Running"}']
    assert second[2] == 'said "ü",\nand more'
    assert format_csv([]) == ""


def test_zero_and_negative_numbers_stay_numbers() -> None:
    row = {"zero": 0, "missing": None, "negative": "-1e-3", "formula": "-1+A1"}
    assert format_csv([row]).splitlines()[1] == "0,,-1e-3,'-1+A1"
