"""`validate`: checks an ensemble or compose files. This verb needs no site and no Django."""

from __future__ import annotations

from dataclasses import replace

import click

from deployments.spec.ensemble.parse import EnsembleParseResult
from deployments.spec.ensemble.problems import Problem
from deployments.spec.ensemble.secrets import list_allocation_secrets
from deployments.spec.translate import Translation
from dmsweb.cli.common.lacking import if_answered
from dmsweb.cli.common.output import EXIT_FAILED, Output
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.reading import check, problem_line
from dmsweb.cli.deployment.source import Source, differences, read_source, source_options
from dmsweb.cli.files.uploads import Uploads


@verb(
    "validate",
    help="Check an ensemble or compose files (- reads standard input); default: the compose file in this folder. "
    "Needs no running site.",
)
@click.argument("named", metavar="[FILE]...", nargs=-1)
@source_options
@click.option("--strict", is_flag=True, help="Exit with code 1 for warnings, too.")
def validate(
    session: Session,
    named: tuple[str, ...],
    files: tuple[str, ...],
    profiles: tuple[str, ...],
    env_files: tuple[str, ...],
    strict: bool,
) -> None:
    """Print the errors and warnings, and exit with code 1 if the ensemble is invalid.

    With --json, the document is {valid, errors[], warnings[]}. What differs from compose is a warning.
    """
    file, found = read_source(session, Source((*files, *named), profiles, env_files), Uploads(site=session))
    if isinstance(found, Translation):
        parsed = EnsembleParseResult(found.ensemble, found.errors, tuple(differences(found)))
    else:
        parsed = check(file, found)
    parsed = _with_secrets(session, parsed)
    session.show(parsed.document(), lambda out: _people(out, file, parsed))
    if parsed.all_errors or (strict and parsed.all_warnings):
        session.exit(EXIT_FAILED)


def _with_secrets(session: Session, parsed: EnsembleParseResult) -> EnsembleParseResult:
    """Add an error for each secret that the site does not have. Without a site that answers, nothing is added."""
    allocations = parsed.ensemble.allocations if parsed.ensemble else {}
    found = {f"allocations.{name}": list_allocation_secrets(spec) for name, spec in allocations.items()}
    named = {path: sorted(names) for path, names in found.items() if names}
    if not named:
        return parsed
    missing = []
    with if_answered(session.output, "the secrets were not checked"):
        missing = session.call("/dms/node/deployment/secret/check", {"Named": named})["Missing"]
    errors = tuple(Problem(one["path"], 0, 0, one["message"], one["hint"]) for one in missing)
    return replace(parsed, ensemble=None, errors=errors) if errors else parsed


def _people(out: Output, file: str, parsed: EnsembleParseResult) -> None:
    for word, problems in (("error", parsed.all_errors), ("warning", parsed.all_warnings)):
        for problem in problems:
            out.line(problem_line(file, word, problem))
    if parsed.ensemble is None or parsed.all_errors:
        out.line(
            f"{file}: invalid, {len(parsed.all_errors)} error{'s' if len(parsed.all_errors) != 1 else ''}"
        )
    else:
        count = len(parsed.ensemble.allocations)
        out.line(f"{file}: valid, {count} allocation{'s' if count != 1 else ''}")
