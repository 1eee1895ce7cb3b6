"""Collect the notes of a translation: errors, what is not carried over, and what is assumed, each with its place."""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from difflib import get_close_matches
from functools import lru_cache
from typing import Any

from deployments.compose.project.path_patterns import SILENT, extend_path_pattern, generalize_path
from deployments.ensemble import limits
from deployments.ensemble.model import Ensemble
from deployments.ensemble.problems import ParserLimitError, Problem, SourcePosition, join_field_path
from deployments.ensemble.text.tree import Mapping, Scalar, Tree, count_tree_values, describe_node_type
from deployments.ensemble.text.tree import Sequence as Rows

# The member in which a file or a service says what only this program reads.
EXTENSION_KEY = "x-dms"

# Returns the text of a file beside the compose file, or None if it cannot be read.
TextFileReader = Callable[[str], str | None]


# Returns the paths of all files below a folder beside the compose file; nothing if it is no folder.
FolderLister = Callable[[str], Sequence[str]]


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
    # The text of the compose file, if a client has read only one.
    compose_file: str = ""

    def document(self) -> dict[str, Any]:
        """Return the JSON that `./dms deployments translate --json` prints."""
        return {
            "translated": self.text is not None,
            "ensemble": self.text,
            "errors": [problem.document() for problem in self.errors],
            "not_carried": [problem.document() for problem in self.not_carried],
            "assumed": [problem.document() for problem in self.assumed],
        }


@dataclass(slots=True)
class TranslationNotes:
    """Collects notes in the order of their discovery, and counts what the project expands to.

    Every method raises ParserLimitError when a limit of the whole project is exceeded, which ends the translation at
    once.
    """

    errors: list[Problem] = field(default_factory=list)
    not_carried: list[Problem] = field(default_factory=list)
    assumed: list[Problem] = field(default_factory=list)
    counted: Counter[limits.ParserLimit] = field(default_factory=Counter)
    # The paths in `not_carried`, and the parts that have read each map, by the map's id.
    listed: set[str] = field(default_factory=set)
    readers: dict[int, list[ComposeSection]] = field(default_factory=dict)

    def charge_limit(self, limit: limits.ParserLimit, amount: int, path: str, mark: SourcePosition) -> None:
        """Count what is about to be made or read."""
        self.counted[limit] += amount
        if self.counted[limit] > limit.most:
            raise ParserLimitError(
                Problem(path, mark.line, mark.column, limit.exceeded_message, "split the project", mark.file)
            )

    def charge_repeated_tree(self, node: Tree, path: str, mark: SourcePosition) -> None:
        """Count the values of a part of the project that is about to be used once more."""
        self.charge_limit(limits.PROJECT_VALUES, count_tree_values(node), path, mark)

    def record_error(self, path: str, mark: SourcePosition, message: str, hint: str = "") -> None:
        """Note an error: there will be no ensemble."""
        self.charge_limit(limits.PROJECT_NOTES, 1, path, mark)
        _add(self.errors, Problem(path, mark.line, mark.column, message, hint, mark.file))

    def record_difference(
        self,
        path: str,
        mark: SourcePosition,
        message: str,
        hint: str = "",
        *,
        needed_allowance: str = "",
        inactive_profile: bool = False,
    ) -> None:
        """Note that this is not carried over, or not as it was written."""
        self.charge_limit(limits.PROJECT_NOTES, 1, path, mark)
        self.listed.add(path)
        problem = Problem(
            path, mark.line, mark.column, message, hint, mark.file, needed_allowance, inactive_profile
        )
        _add(self.not_carried, problem)

    def record_assumption(self, path: str, mark: SourcePosition, message: str) -> None:
        """Note a value that is assumed because the file has none."""
        _add(self.assumed, Problem(path, mark.line, mark.column, message, "", mark.file))


def _add(problems: list[Problem], problem: Problem) -> None:
    if problem not in problems[-8:]:
        problems.append(problem)


@dataclass(slots=True)
class ComposeSection:
    """A map of the compose file at a path. `report_unread_fields` notes the members that nobody has taken."""

    notes: TranslationNotes
    path: str
    node: Mapping
    taken: set[str] = field(default_factory=set)
    finished: bool = False

    def __post_init__(self) -> None:
        self.notes.readers.setdefault(id(self.node), []).append(self)

    def format_path(self, key: str | int) -> str:
        """Return the path of a member."""
        return join_field_path(self.path, key)

    def locate_key(self, key: str) -> SourcePosition:
        """Return the place of a member."""
        return self.node.locate_key(key)

    def take(self, key: str) -> Tree | None:
        """Return a member, or None if it is missing or null."""
        self.taken.add(key)
        node = self.node.items.get(key)
        return None if isinstance(node, Scalar) and node.value is None else node

    def read_text(self, key: str) -> str:
        """Return a member's text, which is empty if the member is missing or no single value."""
        node = self.take(key)
        if node is None:
            return ""
        if isinstance(node, Scalar):
            return node.text
        self.record_error(key, f"must be a single value, not {describe_node_type(node)}")
        return ""

    def read_flag(self, key: str) -> bool:
        """Return whether a member is switched on."""
        return self.read_text(key).lower() in ("true", "yes", "on", "1")

    def read_section(self, key: str) -> ComposeSection | None:
        """Return a member that is a map, or None if it is missing or no map."""
        node = self.take(key)
        if node is None:
            return None
        if isinstance(node, Mapping):
            return ComposeSection(self.notes, self.format_path(key), node)
        self.record_error(key, f"must be a map, not {describe_node_type(node)}")
        return None

    def read_list(self, key: str) -> list[tuple[str, Tree]]:
        """Return the items of a list with their paths. A single value counts as a list of one."""
        node = self.take(key)
        if node is None:
            return []
        if isinstance(node, Rows):
            return [
                (join_field_path(self.format_path(key), index), item) for index, item in enumerate(node.items)
            ]
        if isinstance(node, Scalar):
            return [(self.format_path(key), node)]
        self.record_error(key, "must be a list, not a map")
        return []

    def read_scalars(self, key: str) -> list[Scalar]:
        """Return the single values of a list, and note its other items."""
        values = []
        for path, item in self.read_list(key):
            if isinstance(item, Scalar):
                values.append(item)
            else:
                self.notes.record_error(
                    path,
                    item.mark,
                    f"must be a single value, not {describe_node_type(item)}",
                    "put it in quotes",
                )
        return values

    def read_texts(self, key: str) -> list[str]:
        """Return the texts of a list, and note its other items."""
        return [item.text for item in self.read_scalars(key)]

    def read_scalar_map(self, key: str) -> dict[str, Scalar]:
        """Return the single values of a map, and note its other members."""
        part = self.read_section(key)
        values = {}
        if part is not None:
            part.taken |= part.node.items.keys()
        for name, item in part.node.items.items() if part else ():
            if isinstance(item, Scalar):
                values[name] = item
            else:
                self.notes.record_error(
                    join_field_path(self.format_path(key), name),
                    item.mark,
                    f"must be a single value, not {describe_node_type(item)}",
                )
        return values

    def record_error(self, key: str, message: str, hint: str = "") -> None:
        """Note a member without which the service would not be what the file says. There will be no ensemble."""
        self.notes.record_error(self.format_path(key), self.locate_key(key), message, hint)

    def record_difference(self, key: str, message: str, hint: str = "") -> None:
        """Note that a member is not carried over."""
        self.notes.record_difference(self.format_path(key), self.locate_key(key), message, hint)

    def report_unread_fields(
        self,
        *,
        reasons: dict[str, str] | None = None,
        known_fields: frozenset[str] = frozenset(),
    ) -> None:
        """Note all members that were not taken as not carried over. One that is not `known_fields` is a mistake."""
        self.finished = True
        for key, node in self.node.items.items():
            if known_fields and key not in known_fields and not key.startswith("x-"):
                self.taken.add(key)
                self._report_unknown_field(key, known_fields)
                continue
            if key in self.taken or key.startswith("x-"):
                continue
            empty = node.value is None if isinstance(node, Scalar) else not node.items
            if empty or extend_path_pattern(generalize_path(self.path), key) in SILENT:
                continue
            self.taken.add(key)
            self.record_difference(key, (reasons or {}).get(key, "ensembles have no counterpart"))

    def _report_unknown_field(self, key: str, known_fields: frozenset[str]) -> None:
        """Refuse a misspelt member, as compose does. One that resembles none may be from a later specification."""
        if close := _list_close_matches(key[:60].lower(), known_fields):
            message = f"{key[:60]!r} is not a field of compose files"
            self.record_error(key, message, f"did you mean {close[0]}?")
        else:
            self.record_difference(key, "this program does not know the field")


@lru_cache(maxsize=1024)
def _list_close_matches(key: str, known_fields: frozenset[str]) -> list[str]:
    """Return the known member that resembles `key`. Aliases can repeat one mistake many times."""
    return get_close_matches(key, known_fields, n=1, cutoff=0.75)


def extract_text_list(node: Tree) -> list[str] | None:
    """Return the texts of a list of single values, or None for anything else."""
    if not isinstance(node, Rows):
        return None
    values = [item.text for item in node.items if isinstance(item, Scalar)]
    return values if len(values) == len(node.items) else None
