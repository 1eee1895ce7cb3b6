"""Reads the env files of `--env-file` and `--secret`."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from deployments.spec.ensemble.problems import ProblemReport
from deployments.spec.ensemble.text.source import decode_source, read_source_file
from deployments.spec.translate.project.dotenv import DotenvSyntaxError, read_dotenv


class EnvFileError(ValueError):
    """An env file cannot be read. The message begins with its path."""


def read_env_file(
    path: Path, environ: Mapping[str, str], *, has_secrets: bool = False
) -> tuple[dict[str, str], set[str]]:
    """Return the variables of a file, and the names that its values use but that are not set. Raises EnvFileError.

    With `has_secrets`, an error quotes no text of the file.
    """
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
        if has_secrets:
            raise _build_line_error(path, error.line, "it is not NAME=VALUE") from None
        raise _build_line_error(path, error.line, str(error), error.hint) from None


def _build_line_error(path: Path, line: int, message: str, hint: str = "") -> EnvFileError:
    return EnvFileError(f"{path}: line {line}: {message}" + (f"; {hint}" if hint else ""))
