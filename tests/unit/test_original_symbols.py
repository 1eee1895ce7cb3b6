"""Each symbol of the original's `node` package has a line in `original_symbols.csv`, and what the line names exists.

Columns: the symbol, where it is here (`module:name`, empty when it is not), a test that shows it, why it differs.
"""

import csv
import importlib
import os
from pathlib import Path

import pytest

from tests.support.mission_symbols import read_symbols
from tests.support.require import ROOT, require


def rows() -> dict[str, tuple[str, str, str]]:
    with Path(__file__).with_name("original_symbols.csv").open(newline="", encoding="utf-8") as file:
        return {
            line["symbol"]: (line["here"], line["test"], line["difference"]) for line in csv.DictReader(file)
        }


def test_every_original_symbol_has_a_csv_row() -> None:
    require("shared")
    shared = Path(os.environ.get("DMS_SHARED") or ROOT.parent / "shared")
    symbols = read_symbols(shared / "seed")
    assert len(symbols) > 200
    assert [symbol for symbol in symbols if symbol not in rows()] == []


@pytest.mark.parametrize("pointer", sorted({here for here, _, _ in rows().values() if here}))
def test_each_mapped_symbol_exists(pointer: str) -> None:
    module, _, names = pointer.partition(":")
    found = importlib.import_module(module)
    for name in names.split("."):
        found = getattr(found, name)


def test_every_row_has_a_test_or_a_reason() -> None:
    for symbol, (here, test, reason) in rows().items():
        assert reason or here, f"{symbol}: neither here nor explained"
        assert test or not here, f"{symbol}: no test shows it"
        if test:
            assert (ROOT / test).is_file(), f"{symbol}: {test} does not exist"
