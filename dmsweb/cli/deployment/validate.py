"""`validate`: checks an ensemble. This verb needs no site and no Django."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.ensemble.parse import Parsed, parse
from deployments.ensemble.problems import Mark, Problem, Report
from deployments.ensemble.secrets import secrets_of
from deployments.ensemble.text.placeholders import resolve_placeholders, sources_of
from deployments.ensemble.text.source import decode, read, read_stream
from dmsweb.cli.common.output import EXIT_FAILED, Output
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.files.context import packed_by, there, with_contexts
from dmsweb.cli.files.luggage import Luggage


@verb("validate", help="Check an ensemble (- reads standard input); needs no running site.")
@click.argument("file")
@click.option("--strict", is_flag=True, help="Exit with code 1 for warnings, too.")
def validate(session: Session, file: str, strict: bool) -> None:
    """Print the errors and warnings, and exit with code 1 if the ensemble is invalid.

    With --json, the document is {valid, errors[], warnings[]}.
    """
    parsed = _with_secrets(session, check(file))
    session.show(parsed.document(), lambda out: _people(out, file, parsed))
    if parsed.faults or (strict and parsed.doubts):
        session.exit(EXIT_FAILED)


def check(file: str) -> Parsed:
    """Parse the ensemble in `file`, with placeholders resolved from the environment and the folder of the file."""
    report = Report()
    text = resolved(file, report)
    if text is not None:
        parsed = parse(text)
        if report.errors:
            named = {(error.line, error.column) for error in report.errors}
            # The report has a better message for each unresolved placeholder, so the parser's own is left out.
            rest = [error for error in parsed.errors if (error.line, error.column) not in named]
            errors = sorted([*report.errors, *rest], key=lambda error: (error.line, error.column))
            return Parsed(None, tuple(errors), parsed.warnings, parsed.effects)
        return parsed
    return Parsed(None, tuple(report.errors))


def _with_secrets(session: Session, parsed: Parsed) -> Parsed:
    """Add an error for each secret that the site does not have. Without a site that answers, nothing is added."""
    allocations = parsed.ensemble.allocations if parsed.ensemble else {}
    found = {f"allocations.{name}": secrets_of(spec) for name, spec in allocations.items()}
    named = {path: sorted(names) for path, names in found.items() if names}
    if not named:
        return parsed
    try:
        missing = session.call("/dms/node/deployment/secret/check", {"Named": named})["Missing"]
    except Refusal:
        return parsed
    errors = tuple(Problem(one["path"], 0, 0, one["message"], one["hint"]) for one in missing)
    return replace(parsed, ensemble=None, errors=errors) if errors else parsed


def ensemble_text(file: str, content: bytes | None = None, luggage: Luggage | None = None) -> str:
    """Return the ensemble in `file` (`-`: standard input) with its placeholders resolved. Raises Refusal if invalid.

    `content` is that of the file, if somebody has read it already: a pipe can be read only once. `luggage` gets the
    folders that must be uploaded.
    """
    report = Report()
    text = resolved(file, report, content, luggage)
    if text is None or report.errors:
        Parsed(None, tuple(report.errors)).required()
    parse(text or "").required()
    return text or ""


def warned(session: Session, file: str, text: str, *, strict: bool) -> list[dict[str, str | int]]:
    """Print the warnings about an ensemble to stderr, before any request to a site, and return them.

    With `strict`, raise Refusal if there are any. The command line decides this, because a site of an earlier release
    knows no such option.
    """
    parsed = parse(text)
    if strict:
        parsed.strictly()
    for problem in parsed.doubts:
        session.output.log(_line(file, "warning", problem))
    return [problem.document() for problem in parsed.doubts]


def tell_volumes(session: Session, volumes: Iterable[Mapping[str, Any]]) -> None:
    """Print to stderr which volumes are new and which exist already."""
    for one in volumes:
        similar = f"; {one['similar']} exists already: did you mean that one?" if one["similar"] else ""
        plain = f"volume {one['name']} {'exists already' if one['exists'] else 'is new'}{similar}"
        session.output.log(one.get("note") or plain)


def resolved(
    file: str, report: Report, content: bytes | None = None, luggage: Luggage | None = None
) -> str | None:
    """Return the text of `file` with its placeholders resolved on this machine, or None if it cannot be read."""
    limit = NUMBERS.ensemble_max_bytes
    text = _text(file, report) if content is None else decode(content, report, max_bytes=limit)
    if text is None:
        return None
    folder = Path.cwd() if file == "-" else Path(file).parent
    packed = None
    if luggage is not None:
        luggage.folder = folder
        packed = luggage.carried
    text = resolve_placeholders(text, report, sources_of(folder, os.environ, packed))
    return with_contexts(text, there(folder) if luggage is None else packed_by(luggage))


def _text(file: str, report: Report) -> str | None:
    limit = NUMBERS.ensemble_max_bytes
    try:
        if file == "-":
            data = read_stream(sys.stdin.buffer, report, max_bytes=limit)
        else:
            data = read(Path(file), report, max_bytes=limit)
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
        report.error("", Mark(), f"{file}: {reason}", "give the path of an ensemble, or - for standard input")
        return None
    return None if data is None else decode(data, report, max_bytes=limit)


def _people(out: Output, file: str, parsed: Parsed) -> None:
    for word, problems in (("error", parsed.faults), ("warning", parsed.doubts)):
        for problem in problems:
            out.line(_line(file, word, problem))
    if parsed.ensemble is None or parsed.faults:
        out.line(f"{file}: invalid, {len(parsed.faults)} error{'s' if len(parsed.faults) != 1 else ''}")
    else:
        count = len(parsed.ensemble.allocations)
        out.line(f"{file}: valid, {count} allocation{'s' if count != 1 else ''}")


def _line(file: str, word: str, problem: Problem) -> str:
    where = f"{file}:{problem.line}:{problem.column}" if problem.line else file
    path = f"{problem.path}: " if problem.path else ""
    hint = f"; {problem.hint}" if problem.hint else ""
    return f"{where}: {word}: {path}{problem.message}{hint}"
