"""The variables with which compose files are read, from the caller and `.env` files, and the project's name."""

import re
import unicodedata
from collections.abc import Mapping as Variables
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from capabilities.config.numbers import NUMBERS
from deployments.compose.notes import TranslationNotes
from deployments.compose.project.dotenv import DotenvSyntaxError, read_dotenv, read_raw_env_file
from deployments.compose.project.interpolation import InterpolationError, chain_variables, interpolate
from deployments.ensemble import limits
from deployments.ensemble.problems import ParserLimitError, ProblemReport, SourcePosition
from deployments.ensemble.text.source import decode_source
from deployments.ensemble.text.tree import CHARACTERS_PER_UNIT, Mapping, Scalar

DOTENV = ".env"
# A file's name and its content.
NamedFile = tuple[str, str | bytes]

VARIABLE = "COMPOSE_PROJECT_NAME"
_UNFIT = re.compile(r"[^a-z0-9_-]+")


def read_variables(
    file: NamedFile, environ: Variables[str, str], notes: TranslationNotes, *, raw: bool = False
) -> dict[str, str]:
    """Return the variables of one file, and note what is wrong with it. Its values may name those of `environ`."""
    name, report, missing = file[0], ProblemReport(), set[str]()
    text = decode_source(
        file[1],
        report,
        max_bytes=NUMBERS.ensemble_max_bytes,
        too_large_hint="keep only the variables that are needed",
    )
    for error in report.errors:
        notes.record_error("", SourcePosition(error.line, error.column, name), error.message, error.hint)
    if text is None:
        notes.charge_limit(
            limits.PROJECT_VALUES, len(file[1]) // CHARACTERS_PER_UNIT, "", SourcePosition(0, 0, name)
        )
        return {}
    # Many services can name one file, and each reads it with its own variables.
    lines = max(text.count("\n"), text.count("\r"))
    notes.charge_limit(
        limits.PROJECT_VALUES, lines + len(text) // CHARACTERS_PER_UNIT, "", SourcePosition(0, 0, name)
    )
    try:
        assignments = read_raw_env_file(text, environ) if raw else read_dotenv(text, environ, missing)
    except DotenvSyntaxError as fault:
        notes.record_error("", SourcePosition(fault.line, 1, name), str(fault), fault.hint)
        return {}
    grown = sum(map(len, assignments.values())) - len(text)
    notes.charge_limit(
        limits.PROJECT_VALUES, max(0, grown) // CHARACTERS_PER_UNIT, "", SourcePosition(0, 0, name)
    )
    for variable in sorted(missing):
        notes.record_difference(
            "",
            SourcePosition(0, 0, name),
            f"the variable {variable} is not set; it is empty here",
            f"set {variable}",
        )
    return assignments


def load_project_variables(
    files: Sequence[NamedFile], environ: Variables[str, str], notes: TranslationNotes
) -> Variables[str, str]:
    """Return the caller's variables and those of the `.env` files. The caller's come first, then later files."""
    assignments: dict[str, str] = {}
    variables = chain_variables(environ, assignments)
    for file in files:
        assignments |= read_variables(file, variables, notes)
    return variables


def load_variables_quietly(files: Sequence[NamedFile], environ: Variables[str, str]) -> Variables[str, str]:
    """Return the variables where nobody asks for what is wrong with the files: translating them says that."""
    try:
        return load_project_variables(files, environ, TranslationNotes())
    except ParserLimitError:
        return environ


@dataclass(frozen=True, slots=True)
class ProjectName:
    """The name of a project as it is written."""

    written: str

    @property
    def normalized(self) -> str:
        """The name as compose shortens it."""
        return _UNFIT.sub("", self.written.lower()).strip("_-")

    def add_to_variables(self, variables: Variables[str, str]) -> Variables[str, str]:
        """Return the variables with the one that compose sets to the name."""
        return chain_variables({VARIABLE: self.normalized}, variables) if self.normalized else variables


def resolve_project_name(
    documents: Sequence[Mapping], variables: Variables[str, str], folder: str
) -> ProjectName:
    """Return the name. The documents are as they were read, because their variables may need it."""
    declared = ""
    for document in documents:
        node = document.items.get("name")
        if isinstance(node, Scalar) and node.value is not None:
            # The fault is noted when the variables of the whole document are replaced.
            with suppress(InterpolationError):
                declared = interpolate(node.text, variables, set())
    return ProjectName(unicodedata.normalize("NFC", variables.get(VARIABLE) or declared or folder))
