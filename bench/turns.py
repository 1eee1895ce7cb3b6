"""Measures two things in turns, so that both meet the same machine."""

from __future__ import annotations

import statistics
import sys
from collections.abc import Callable, Mapping


def in_turns(rounds: int, ways: Mapping[str, Callable[[], float]]) -> tuple[float, float]:
    """Return the median of both ways. They begin alternately, because the second finds the engine still busy."""
    taken: dict[str, list[float]] = {name: [] for name in ways}
    for number in range(rounds):
        for name in reversed(taken) if number % 2 else taken:
            taken[name].append(ways[name]())
            print(f"{name}: {taken[name][-1]:.2f}", file=sys.stderr, flush=True)
    first, second = map(statistics.median, taken.values())
    return first, second
