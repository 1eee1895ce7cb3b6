"""`validate`: checks an ensemble or compose files. This verb needs no site and no Django."""

from dataclasses import replace

import click

from deployments.compose.notes import Translation
from deployments.ensemble.parse import EnsembleParseResult
from deployments.ensemble.problems import Problem
from deployments.ensemble.secrets import list_allocation_secrets
from dmsweb.cli.common.output import EXIT_FAILED, Output
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.deployments.source import SourceOptions, file_arguments, read_source, source_options
from dmsweb.client.session import warn_on_refusal
from dmsweb.client.uploads.ensemble_file import format_problem_line, parse_ensemble_file
from dmsweb.client.uploads.source import list_compose_differences
from dmsweb.client.uploads.uploads import Uploads


@cli_command(
    "validate",
    help="Check an ensemble or compose files (- reads standard input); default: the compose file in this folder. "
    "Needs no running site.",
)
@file_arguments
@source_options
@click.option("--strict", is_flag=True, help="Exit with code 1 for warnings, too.")
def validate(
    session: Session,
    named_files: tuple[str, ...],
    files: tuple[str, ...],
    profiles: tuple[str, ...],
    env_files: tuple[str, ...],
    include: tuple[str, ...],
    strict: bool,
) -> None:
    """Print the errors and warnings, and exit with code 1 if the ensemble is invalid.

    With --json, the document is {valid, errors[], warnings[]}. What differs from compose is a warning.
    """
    file, loaded = read_source(
        session,
        SourceOptions((*files, *named_files), profiles, env_files),
        Uploads(site=session, include=include),
    )
    if isinstance(loaded, Translation):
        parsed = EnsembleParseResult(loaded.ensemble, loaded.errors, tuple(list_compose_differences(loaded)))
    else:
        parsed = parse_ensemble_file(file, loaded)
    parsed = _add_missing_secret_errors(session, parsed)
    session.show(parsed.document(), lambda out: _print_validation_result(out, file, parsed))
    if parsed.all_errors or (strict and parsed.all_warnings):
        session.exit(EXIT_FAILED)


def _add_missing_secret_errors(session: Session, parsed: EnsembleParseResult) -> EnsembleParseResult:
    """Add an error for each secret that the site does not have. Without a site that answers, nothing is added."""
    allocations = parsed.ensemble.allocations if parsed.ensemble else {}
    secrets_by_path = {
        f"allocations.{name}": list_allocation_secrets(spec) for name, spec in allocations.items()
    }
    referenced = {path: sorted(names) for path, names in secrets_by_path.items() if names}
    if not referenced:
        return parsed
    missing = []
    with warn_on_refusal(session.output, "the secrets were not checked"):
        missing = session.call("/dms/node/deployment/secret/check", {"Named": referenced})["Missing"]
    errors = tuple(Problem(problem["path"], 0, 0, problem["message"], problem["hint"]) for problem in missing)
    return replace(parsed, ensemble=None, errors=errors) if errors else parsed


def _print_validation_result(out: Output, file: str, parsed: EnsembleParseResult) -> None:
    for severity, problems in (("error", parsed.all_errors), ("warning", parsed.all_warnings)):
        for problem in problems:
            out.print_line(format_problem_line(file, severity, problem))
    if parsed.ensemble is None or parsed.all_errors:
        out.print_line(
            f"{file}: invalid, {len(parsed.all_errors)} error{'s' if len(parsed.all_errors) != 1 else ''}"
        )
    else:
        count = len(parsed.ensemble.allocations)
        out.print_line(f"{file}: valid, {count} allocation{'s' if count != 1 else ''}")
