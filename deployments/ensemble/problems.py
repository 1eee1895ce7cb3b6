"""Errors and warnings about an ensemble, each with its place, a message and a hint."""

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from difflib import get_close_matches
from typing import NamedTuple

from deployments.formats.answers import Doubt

MAX_PROBLEMS = 200  # nobody reads more of them
# Comparing a misspelt word with a known one is slow. After so many in one document, hints suggest nothing.
COMPARISONS_MAX = 5_000
_BARE_KEY = re.compile(r"[A-Za-z0-9_-]{1,80}")


@dataclass(frozen=True, slots=True)
class Problem:
    """One error or warning. `line` and `column` count from 1 and are 0 where there is no text.

    `file` names the file if it is another than the first one. The last two fields classify a difference from
    Compose, and are not serialized.
    """

    path: str
    line: int
    column: int
    message: str
    hint: str = ""
    file: str = ""
    needed_allowance: str = ""
    inactive_profile: bool = False

    def document(self) -> Doubt:
        """Return it as the JSON object that the CLI, the API and the editor show."""
        document: Doubt = {
            "path": self.path,
            "line": self.line,
            "column": self.column,
            "message": self.message,
            "hint": self.hint,
        }
        return document | {"file": self.file} if self.file else document


class SourcePosition(NamedTuple):
    """A place in the text, counted from 1. `file` is empty for the first file.

    It is a tuple because every value has one, and a frozen dataclass takes three times as long to make.
    """

    line: int = 0
    column: int = 0
    file: str = ""


class ParserLimitError(Exception):
    """Reading on would exceed a limit. `problem` then replaces all other errors."""

    def __init__(self, problem: Problem) -> None:
        super().__init__(problem.message)
        self.problem = problem


@dataclass(slots=True)
class ProblemReport:
    """Collects errors and warnings in the order of their discovery, at most MAX_PROBLEMS of each."""

    errors: list[Problem] = field(default_factory=list)
    warnings: list[Problem] = field(default_factory=list)
    compared: int = 0

    def suggest(self, word: str, candidates: Collection[str]) -> str:
        """Return the hint for a word that is not `candidates`, or none if the document has had many."""
        if self.compared > COMPARISONS_MAX:
            return ""
        self.compared += len(candidates)
        return suggest_close_match(word, candidates)

    def error(self, path: str, mark: SourcePosition, message: str, hint: str = "") -> None:
        """Add an error; the ensemble is then refused."""
        _add(self.errors, path, mark, message, hint)

    @property
    def has_too_many_errors(self) -> bool:
        """Whether there are so many errors that further ones are dropped."""
        return len(self.errors) > MAX_PROBLEMS

    @property
    def has_too_many_warnings(self) -> bool:
        """Whether there are so many warnings that further ones are dropped."""
        return len(self.warnings) > MAX_PROBLEMS

    def warn(self, path: str, mark: SourcePosition, message: str, hint: str = "") -> None:
        """Add a warning; the ensemble is still accepted."""
        _add(self.warnings, path, mark, message, hint)


def _add(problems: list[Problem], path: str, mark: SourcePosition, message: str, hint: str) -> None:
    if len(problems) < MAX_PROBLEMS:
        problems.append(Problem(path, mark.line, mark.column, message, hint, mark.file))
    elif len(problems) == MAX_PROBLEMS:
        problems.append(Problem(path, mark.line, mark.column, "there are more; these are the first 200"))


def join_field_path(path: str, key: str | int) -> str:
    """Return `path` extended by a key or an index: `nodes.node1.ports[0]`."""
    if isinstance(key, int):
        return f"{path}[{key}]"
    if not _BARE_KEY.fullmatch(key):
        shown = key if len(key) <= 60 else f"{key[:57]}..."
        return f"{path}[{shown!r}]"
    return f"{path}.{key}" if path else key


def find_close_match(word: str, candidates: Iterable[str]) -> str | None:
    """Return the candidate that `word` most likely misspells, ignoring case."""
    words = sorted(candidates)
    close = get_close_matches(word[:80].lower(), [name.lower() for name in words[:1000]], n=1, cutoff=0.6)
    return next((name for name in words if name.lower() in close), None)


def suggest_close_match(word: str, candidates: Iterable[str]) -> str:
    """Return `did you mean ...?` when a known word is close, else the known words (up to 12)."""
    words = sorted(candidates)
    if (match := find_close_match(word, words)) is not None:
        return f"did you mean {match}?"
    if not words:
        return ""
    return f"known: {', '.join(words[:12])}{', ...' if len(words) > 12 else ''}"
