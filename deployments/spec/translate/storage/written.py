"""Find the relative folders that services write, so that all services of a machine get the same files for them."""

from __future__ import annotations

import posixpath
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from deployments.spec.formats.entries import PATH_MAX


@dataclass(frozen=True, slots=True)
class Near:
    """A written folder as the file names it, and the path between it and another one."""

    source: str
    between: str


class Written:
    """The folders that services may write, each given with its machine. `real` makes a path absolute."""

    def __init__(self, sources: Iterable[tuple[str, str]] = (), real: Callable[[str], str] = str) -> None:
        self._real = real
        self._sources: dict[str, dict[str, str]] = {}
        for machine, source in sources:
            self._sources.setdefault(self._place(source), {}).setdefault(machine, source)
        self._places = sorted(self._sources)

    def holder(self, machine: str, source: str) -> Near | None:
        """Return the nearest written folder of a machine that is `source` or has it inside."""
        place = self._place(source)
        found = next((up for up in self._above(place) if machine in self._sources[up]), None)
        return None if found is None else Near(self._sources[found][machine], place[len(found) : -1])

    def inside(self, machine: str, source: str) -> list[Near]:
        """Return the written folders of a machine inside a folder, the outer ones first."""
        place = self._place(source)
        found = (one for one in self._below(place) if machine in self._sources[one])
        return [Near(self._sources[one][machine], one[len(place) : -1]) for one in found]

    def is_elsewhere(self, machine: str, source: str) -> bool:
        """Say whether a service of another machine writes there."""
        place = self._place(source)
        return any(
            self._sources[one].keys() - {machine} for one in (*self._above(place), *self._below(place))
        )

    def _place(self, source: str) -> str:
        """Return a path with a slash at its end, so that it is the beginning of just the paths below it."""
        return posixpath.join(self._real(source), "")

    def _above(self, place: str) -> Iterator[str]:
        ends = (at + 1 for at in reversed(range(min(len(place), PATH_MAX))) if place[at] == "/")
        return (place[:end] for end in ends if place[:end] in self._sources)

    def _below(self, place: str) -> list[str]:
        # In the order of the characters, 0 follows the slash.
        first, end = (bisect_left(self._places, text) for text in (f"{place}\0", f"{place[:-1]}0"))
        return self._places[first:end]
