"""Collect the notes of a translation: errors, what is not carried over, and what is assumed, each with its place."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from difflib import get_close_matches
from functools import lru_cache
from typing import Any

from deployments.spec.ensemble import limits
from deployments.spec.ensemble.model import Ensemble
from deployments.spec.ensemble.problems import Mark, Problem, TooMuch, join
from deployments.spec.ensemble.text.tree import Mapping, Scalar, Tree, kind, values_in
from deployments.spec.ensemble.text.tree import Sequence as Rows
from deployments.spec.translate.project.shape import SILENT, below, general_of

# The hint for a service that compose leaves out as well.
# The member in which a file or a service says what only this program reads.
OWN = "x-dms"
LEFT_OUT = "--profile NAME takes it in"

# Returns the text of a file beside the compose file, or None if it cannot be read.
Files = Callable[[str], str | None]


# Returns the paths of all files below a folder beside the compose file; nothing if it is no folder.
Folders = Callable[[str], Sequence[str]]


def no_folders(name: str) -> Sequence[str]:
    """Find no folder, for a text that has none."""
    return ()


def no_files(name: str) -> str | None:
    """Find no file, for a text that has no folder."""
    return None


@dataclass(frozen=True, slots=True)
class Translation:
    """The result: `text` and `ensemble` are None if there are errors."""

    text: str | None
    ensemble: Ensemble | None
    errors: tuple[Problem, ...]
    not_carried: tuple[Problem, ...]
    assumed: tuple[Problem, ...]

    def document(self) -> dict[str, Any]:
        """Return the JSON that `./dms translate --json` prints."""
        return {
            "translated": self.text is not None,
            "ensemble": self.text,
            "errors": [problem.document() for problem in self.errors],
            "not_carried": [problem.document() for problem in self.not_carried],
            "assumed": [problem.document() for problem in self.assumed],
        }


@dataclass(slots=True)
class Notes:
    """Collects notes in the order of their discovery, and counts what the project expands to.

    Every method raises TooMuch when a limit of the whole project is exceeded, which ends the translation at once.
    """

    errors: list[Problem] = field(default_factory=list)
    not_carried: list[Problem] = field(default_factory=list)
    assumed: list[Problem] = field(default_factory=list)
    counted: Counter[limits.Limit] = field(default_factory=Counter)
    # The paths in `not_carried`, and the parts that have read each map, by the map's id.
    listed: set[str] = field(default_factory=set)
    readers: dict[int, list[Section]] = field(default_factory=dict)

    def count(self, limit: limits.Limit, amount: int, path: str, mark: Mark) -> None:
        """Count what is about to be made or read."""
        self.counted[limit] += amount
        if self.counted[limit] > limit.most:
            raise TooMuch(
                Problem(path, mark.line, mark.column, limit.exceeded, "split the project", mark.file)
            )

    def repeat(self, node: Tree, path: str, mark: Mark) -> None:
        """Count the values of a part of the project that is about to be used once more."""
        self.count(limits.PROJECT_VALUES, values_in(node), path, mark)

    def refuse(self, path: str, mark: Mark, message: str, hint: str = "") -> None:
        """Note an error: there will be no ensemble."""
        self.count(limits.PROJECT_NOTES, 1, path, mark)
        _add(self.errors, Problem(path, mark.line, mark.column, message, hint, mark.file))

    def lost(self, path: str, mark: Mark, message: str, hint: str = "") -> None:
        """Note that this is not carried over, or not as it was written."""
        self.count(limits.PROJECT_NOTES, 1, path, mark)
        self.listed.add(path)
        _add(self.not_carried, Problem(path, mark.line, mark.column, message, hint, mark.file))

    def assume(self, path: str, mark: Mark, message: str) -> None:
        """Note a value that is assumed because the file has none."""
        _add(self.assumed, Problem(path, mark.line, mark.column, message, "", mark.file))


def _add(problems: list[Problem], problem: Problem) -> None:
    if problem not in problems[-8:]:
        problems.append(problem)


@dataclass(slots=True)
class Section:
    """A map of the compose file at a path. `rest` notes the members that nobody has taken."""

    notes: Notes
    path: str
    node: Mapping
    taken: set[str] = field(default_factory=set)
    finished: bool = False

    def __post_init__(self) -> None:
        self.notes.readers.setdefault(id(self.node), []).append(self)

    def at(self, key: str | int) -> str:
        """Return the path of a member."""
        return join(self.path, key)

    def mark(self, key: str) -> Mark:
        """Return the place of a member."""
        return self.node.mark_of(key)

    def take(self, key: str) -> Tree | None:
        """Return a member, or None if it is missing or null."""
        self.taken.add(key)
        found = self.node.items.get(key)
        return None if isinstance(found, Scalar) and found.value is None else found

    def text(self, key: str) -> str:
        """Return a member's text, which is empty if the member is missing or no single value."""
        node = self.take(key)
        if node is None:
            return ""
        if isinstance(node, Scalar):
            return node.text
        self.lost(key, f"must be a single value, not {kind(node)}")
        return ""

    def true(self, key: str) -> bool:
        """Return whether a member is switched on."""
        return self.text(key).lower() in ("true", "yes", "on", "1")

    def part(self, key: str) -> Section | None:
        """Return a member that is a map, or None if it is missing or no map."""
        node = self.take(key)
        if node is None:
            return None
        if isinstance(node, Mapping):
            return Section(self.notes, self.at(key), node)
        self.lost(key, f"must be a map, not {kind(node)}")
        return None

    def rows(self, key: str) -> list[tuple[str, Tree]]:
        """Return the items of a list with their paths. A single value counts as a list of one."""
        node = self.take(key)
        if node is None:
            return []
        if isinstance(node, Rows):
            return [(join(self.at(key), index), item) for index, item in enumerate(node.items)]
        if isinstance(node, Scalar):
            return [(self.at(key), node)]
        self.lost(key, "must be a list, not a map")
        return []

    def scalars(self, key: str) -> list[Scalar]:
        """Return the single values of a list, and note its other items."""
        found = []
        for path, item in self.rows(key):
            if isinstance(item, Scalar):
                found.append(item)
            else:
                self.notes.lost(
                    path, item.mark, f"must be a single value, not {kind(item)}", "put it in quotes"
                )
        return found

    def texts(self, key: str) -> list[str]:
        """Return the texts of a list, and note its other items."""
        return [item.text for item in self.scalars(key)]

    def pairs(self, key: str) -> dict[str, Scalar]:
        """Return the single values of a map, and note its other members."""
        part = self.part(key)
        found = {}
        if part is not None:
            part.taken |= part.node.items.keys()
        for name, item in part.node.items.items() if part else ():
            if isinstance(item, Scalar):
                found[name] = item
            else:
                self.notes.lost(
                    join(self.at(key), name), item.mark, f"must be a single value, not {kind(item)}"
                )
        return found

    def lost(self, key: str, message: str, hint: str = "") -> None:
        """Note that a member is not carried over."""
        self.notes.lost(self.at(key), self.mark(key), message, hint)

    def rest(
        self,
        *,
        why: dict[str, str] | None = None,
        known: frozenset[str] = frozenset(),
    ) -> None:
        """Note all members that were not taken as not carried over. One that is not `known` is a mistake."""
        self.finished = True
        for key, node in self.node.items.items():
            if known and key not in known and not key.startswith("x-"):
                self.taken.add(key)
                self._unknown(key, known)
                continue
            if key in self.taken or key.startswith("x-"):
                continue
            empty = node.value is None if isinstance(node, Scalar) else not node.items
            if empty or below(general_of(self.path), key) in SILENT:
                continue
            self.taken.add(key)
            self.lost(key, (why or {}).get(key, "ensembles have no counterpart"))

    def _unknown(self, key: str, known: frozenset[str]) -> None:
        """Refuse a misspelt member, as compose does. One that resembles none may be from a later specification."""
        if close := _meant(key[:60].lower(), known):
            said = f"{key[:60]!r} is no member of compose files"
            self.notes.refuse(self.at(key), self.mark(key), said, f"did you mean {close[0]}?")
        else:
            self.lost(key, "this program does not know the member")


@lru_cache(maxsize=1024)
def _meant(key: str, known: frozenset[str]) -> list[str]:
    """Return the known member that resembles `key`. Aliases can repeat one mistake many times."""
    return get_close_matches(key, known, n=1, cutoff=0.75)


def words(node: Tree) -> list[str] | None:
    """Return the texts of a list of single values, or None for anything else."""
    if not isinstance(node, Rows):
        return None
    found = [item.text for item in node.items if isinstance(item, Scalar)]
    return found if len(found) == len(node.items) else None
