"""Find the relative folders that services write, so that all services of a machine get the same files for them."""

import posixpath
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from deployments.formats.entries import PATH_MAX


@dataclass(frozen=True, slots=True)
class RelatedFolder:
    """A written folder as the file names it, and the path between it and another one."""

    source: str
    between: str


class WritableFolders:
    """The folders that services may write, each given with its machine. `real` makes a path absolute."""

    def __init__(self, sources: Iterable[tuple[str, str]] = (), real: Callable[[str], str] = str) -> None:
        self._real = real
        self._sources: dict[str, dict[str, str]] = {}
        for machine, source in sources:
            self._sources.setdefault(self._to_prefix(source), {}).setdefault(machine, source)
        self._places = sorted(self._sources)

    def find_enclosing(self, machine: str, source: str) -> RelatedFolder | None:
        """Return the nearest written folder of a machine that is `source` or has it inside."""
        place = self._to_prefix(source)
        enclosing = next((up for up in self._iter_ancestors(place) if machine in self._sources[up]), None)
        return (
            None
            if enclosing is None
            else RelatedFolder(self._sources[enclosing][machine], place[len(enclosing) : -1])
        )

    def list_nested(self, machine: str, source: str) -> list[RelatedFolder]:
        """Return the written folders of a machine inside a folder, the outer ones first."""
        place = self._to_prefix(source)
        nested = (folder for folder in self._list_descendants(place) if machine in self._sources[folder])
        return [RelatedFolder(self._sources[folder][machine], folder[len(place) : -1]) for folder in nested]

    def is_written_elsewhere(self, machine: str, source: str) -> bool:
        """Say whether a service of another machine writes there."""
        place = self._to_prefix(source)
        return any(
            self._sources[folder].keys() - {machine}
            for folder in (*self._iter_ancestors(place), *self._list_descendants(place))
        )

    def _to_prefix(self, source: str) -> str:
        """Return a path with a slash at its end, so that it is the beginning of just the paths below it."""
        return posixpath.join(self._real(source), "")

    def _iter_ancestors(self, place: str) -> Iterator[str]:
        ends = (at + 1 for at in reversed(range(min(len(place), PATH_MAX))) if place[at] == "/")
        return (place[:end] for end in ends if place[:end] in self._sources)

    def _list_descendants(self, place: str) -> list[str]:
        # In the order of the characters, 0 follows the slash.
        first, end = (bisect_left(self._places, text) for text in (f"{place}\0", f"{place[:-1]}0"))
        return self._places[first:end]
