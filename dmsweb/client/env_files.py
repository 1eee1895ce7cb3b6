"""Reads the variables of `--env`, and the files of `--env-file`."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from deployments.compose.project.dotenv import DotenvSyntaxError, read_dotenv
from deployments.compose.project.interpolation import chain_variables
from deployments.ensemble.problems import ProblemReport
from deployments.ensemble.text.placeholders import SECRET_DELIMITERS
from deployments.ensemble.text.shorthand import ShorthandError
from deployments.ensemble.text.source import decode_source, read_source_file


class EnvFileError(ValueError):
    """An env file cannot be read. The message begins with its path."""


def resolve_env_options(
    assignments: Sequence[str], files: Sequence[str], environ: Mapping[str, str]
) -> list[str]:
    """Return the `KEY=VALUE` entries of the options --env and --env-file. Raises ShorthandError.

    A name alone takes its value from `environ`. --env comes before the files, and a later file before an earlier one.
    """
    from_files: dict[str, str] = {}
    for file in files:
        try:
            variables, unset = read_env_file(Path(file), chain_variables(environ, from_files))
        except EnvFileError as error:
            raise ShorthandError(f"--env-file {error}") from None
        if unset:
            raise ShorthandError(f"--env-file {file}: {', '.join(sorted(unset))} is not set")
        from_files |= variables
    entries = {name: _escape_secret_references(value) for name, value in from_files.items()}
    for text in assignments:
        name, equals, value = text.partition("=")
        if not equals and name not in environ:
            raise ShorthandError(f"--env {text}: it is not set here; write KEY=VALUE, or export it first")
        entries[name] = value if equals else _escape_secret_references(environ[name])
    return [f"{name}={value}" for name, value in entries.items()]


def _escape_secret_references(value: str) -> str:
    """Return a file or environment value in which only a secret between `SECRET_DELIMITERS` is written as one."""
    return (
        value.replace("${secret:", "$${secret:")
        .replace(SECRET_DELIMITERS[0], "${")
        .replace(SECRET_DELIMITERS[1], "}")
    )


def read_env_file(path: Path, environ: Mapping[str, str]) -> tuple[dict[str, str], set[str]]:
    """Return the variables of a file, and the names that its values use but that are not set. Raises EnvFileError."""
    report, unset = ProblemReport(), set[str]()
    try:
        data = read_source_file(path, report, max_bytes=NUMBERS.ensemble_max_bytes)
    except OSError as error:
        raise EnvFileError(f"{path}: {error.strerror}") from None
    if data is None:
        raise EnvFileError(f"{path}: {report.errors[0].message}")
    text = decode_source(data, report, max_bytes=NUMBERS.ensemble_max_bytes)
    if text is None:
        problem = report.errors[0]
        raise _build_line_error(path, problem.line, problem.message, problem.hint)
    try:
        return read_dotenv(text, environ, unset), unset
    except DotenvSyntaxError as error:
        raise _build_line_error(path, error.line, str(error), error.hint) from None


def _build_line_error(path: Path, line: int, message: str, hint: str = "") -> EnvFileError:
    return EnvFileError(f"{path}: line {line}: {message}" + (f"; {hint}" if hint else ""))
