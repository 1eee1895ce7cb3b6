"""Reads and checks an ensemble on this machine. This needs no site and no Django."""

import os
import sys
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from deployments.ensemble.parse import EnsembleParseResult, parse_ensemble
from deployments.ensemble.problems import Problem, ProblemReport, SourcePosition
from deployments.ensemble.text.placeholders import build_placeholder_sources, resolve_placeholders
from deployments.ensemble.text.source import decode_source, read_source_file, read_stream
from deployments.formats.answers import Doubt
from dmsweb.client.session import SiteSession
from dmsweb.client.uploads.build_contexts import (
    make_context_checker,
    make_context_packer,
    substitute_context_digests,
)
from dmsweb.client.uploads.uploads import Uploads


def parse_ensemble_file(file: str, content: bytes | None = None) -> EnsembleParseResult:
    """Parse the ensemble in `file`, with placeholders resolved from the environment and the folder of the file."""
    report = ProblemReport()
    text = read_resolved_text(file, report, content)
    if text is not None:
        parsed = parse_ensemble(text)
        if report.errors:
            positions = {(error.line, error.column) for error in report.errors}
            # The report has a better message for each unresolved placeholder, so the parser's own is left out.
            rest = [error for error in parsed.errors if (error.line, error.column) not in positions]
            errors = sorted([*report.errors, *rest], key=lambda error: (error.line, error.column))
            return EnsembleParseResult(None, tuple(errors), parsed.warnings, parsed.effects)
        return parsed
    return EnsembleParseResult(None, tuple(report.errors))


def read_valid_ensemble_text(file: str, content: bytes | None = None, uploads: Uploads | None = None) -> str:
    """Return the ensemble in `file` (`-`: standard input) with its placeholders resolved. Raises Refusal if invalid.

    `content` is that of the file, if somebody has read it already: a pipe can be read only once. `uploads` gets the
    folders that must be uploaded.
    """
    report = ProblemReport()
    text = read_resolved_text(file, report, content, uploads)
    if text is None or report.errors:
        EnsembleParseResult(None, tuple(report.errors)).require_ensemble()
    parse_ensemble(text or "").require_ensemble()
    return text or ""


def report_ensemble_warnings(session: SiteSession, file: str, text: str, *, strict: bool) -> list[Doubt]:
    """Report the warnings about an ensemble before any request to a site, and return them.

    With `strict`, raise Refusal if there are any.
    """
    parsed = parse_ensemble(text)
    if strict:
        parsed.require_no_warnings()
    for problem in parsed.all_warnings:
        session.output.log(format_problem_line(file, "warning", problem))
    return [problem.document() for problem in parsed.all_warnings]


def read_resolved_text(
    file: str, report: ProblemReport, content: bytes | None = None, uploads: Uploads | None = None
) -> str | None:
    """Return the text of `file` with its placeholders resolved on this machine, or None if it cannot be read."""
    limit = NUMBERS.ensemble_max_bytes
    text = (
        _read_file_text(file, report) if content is None else decode_source(content, report, max_bytes=limit)
    )
    if text is None:
        return None
    folder = Path.cwd() if file == "-" else Path(file).parent
    packed = None
    if uploads is not None:
        uploads.folder = folder
        packed = uploads.pack_if_exists
    text = resolve_placeholders(text, report, build_placeholder_sources(folder, os.environ, packed))
    return substitute_context_digests(
        text, make_context_checker(folder) if uploads is None else make_context_packer(uploads)
    )


def _read_file_text(file: str, report: ProblemReport) -> str | None:
    limit = NUMBERS.ensemble_max_bytes
    try:
        if file == "-":
            data = read_stream(sys.stdin.buffer, report, max_bytes=limit)
        else:
            data = read_source_file(Path(file), report, max_bytes=limit)
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
        report.error(
            "", SourcePosition(), f"{file}: {reason}", "give the path of an ensemble, or - for standard input"
        )
        return None
    return None if data is None else decode_source(data, report, max_bytes=limit)


def format_problem_line(file: str, severity: str, problem: Problem) -> str:
    """Return an error or a warning as a line that begins with its place."""
    file = problem.file or file
    where = f"{file}:{problem.line}:{problem.column}" if problem.line else file
    path = f"{problem.path}: " if problem.path else ""
    hint = f"; {problem.hint}" if problem.hint else ""
    return f"{where}: {severity}: {path}{problem.message}{hint}"
