"""Measures things in turns, so that all meet the same machine."""

import statistics
import sys
from collections.abc import Callable, Mapping


def take_turns[Sample](rounds: int, ways: Mapping[str, Callable[[], Sample]]) -> list[list[Sample]]:
    """Return the samples of each way. The order alternates, because a later way finds the engine still busy."""
    taken: dict[str, list[Sample]] = {name: [] for name in ways}
    for number in range(rounds):
        for name in reversed(taken) if number % 2 else taken:
            taken[name].append(ways[name]())
            print(f"{name}: {taken[name][-1]:.2f}", file=sys.stderr, flush=True)
    return list(taken.values())


def in_turns(rounds: int, ways: Mapping[str, Callable[[], float]]) -> tuple[float, float]:
    """Return the median of both ways."""
    first, second = map(statistics.median, take_turns(rounds, ways))
    return first, second
