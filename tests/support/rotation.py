"""Chooses which of several similar, slow cases a release runs. A soak runs them all."""

from collections.abc import Sequence
from typing import Any

import pytest

from tests.support.examples import get_search_seed


def choose_cases[Case](cases: Sequence[Case], count: int) -> list[Case]:
    """Return `count` evenly spaced cases, beginning at a position that the seed gives."""
    return [cases[(get_search_seed() + step * len(cases) // count) % len(cases)] for step in range(count)]


def rotate(cases: Sequence[Any], count: int, *, others: pytest.MarkDecorator) -> list[Any]:
    """Return all cases as parameters in their order, and give the marker `others` to all but `count` of them.

    The caller names the marker, because the soak finds its modules by their text.
    """
    chosen = choose_cases(cases, count)
    return [
        pytest.param(*(case if isinstance(case, tuple) else (case,)), marks=() if case in chosen else others)
        for case in cases
    ]
