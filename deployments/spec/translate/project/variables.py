"""The variables with which compose files are read: those of the caller, then those of `.env` files."""

from __future__ import annotations

from collections.abc import Mapping as Variables
from collections.abc import Sequence

from capabilities.config.numbers import NUMBERS
from deployments.spec.ensemble import limits
from deployments.spec.ensemble.problems import Mark, Report, TooMuch
from deployments.spec.ensemble.text.source import SPLIT, decode
from deployments.spec.ensemble.text.tree import CHARACTERS_PER_UNIT
from deployments.spec.translate.notes import Notes
from deployments.spec.translate.project.dotenv import Unreadable, read_dotenv, read_raw
from deployments.spec.translate.project.interpolation import layered

DOTENV = ".env"
# A file's name and its content.
Named = tuple[str, str | bytes]


def read_variables(
    file: Named, environ: Variables[str, str], notes: Notes, *, raw: bool = False
) -> dict[str, str]:
    """Return the variables of one file, and note what is wrong with it. Its values may name those of `environ`."""
    name, report, missing = file[0], Report(), set[str]()
    text = decode(file[1], report, max_bytes=NUMBERS.ensemble_max_bytes)
    for error in report.errors:
        hint = "keep only the variables that are needed" if error.hint == SPLIT else error.hint
        notes.refuse("", Mark(error.line, error.column, name), error.message, hint)
    if text is None:
        notes.count(limits.PROJECT_VALUES, len(file[1]) // CHARACTERS_PER_UNIT, "", Mark(0, 0, name))
        return {}
    # Many services can name one file, and each reads it with its own variables.
    lines = max(text.count("\n"), text.count("\r"))
    notes.count(limits.PROJECT_VALUES, lines + len(text) // CHARACTERS_PER_UNIT, "", Mark(0, 0, name))
    try:
        found = read_raw(text, environ) if raw else read_dotenv(text, environ, missing)
    except Unreadable as fault:
        notes.refuse("", Mark(fault.line, 1, name), str(fault), fault.hint)
        return {}
    grown = sum(map(len, found.values())) - len(text)
    notes.count(limits.PROJECT_VALUES, max(0, grown) // CHARACTERS_PER_UNIT, "", Mark(0, 0, name))
    for one in sorted(missing):
        notes.lost("", Mark(0, 0, name), f"the variable {one} is not set; it is empty here", f"set {one}")
    return found


def variables_of(files: Sequence[Named], environ: Variables[str, str], notes: Notes) -> Variables[str, str]:
    """Return the caller's variables and those of the `.env` files. The caller's come first, then later files."""
    found: dict[str, str] = {}
    variables = layered(environ, found)
    for file in files:
        found |= read_variables(file, variables, notes)
    return variables


def variables_at(files: Sequence[Named], environ: Variables[str, str]) -> Variables[str, str]:
    """Return the variables where nobody asks for what is wrong with the files: translating them says that."""
    try:
        return variables_of(files, environ, Notes())
    except TooMuch:
        return environ
