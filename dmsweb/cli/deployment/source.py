"""The input of `deploy` and `plan`: an ensemble, or compose files, which are converted on the fly."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import click

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from deployments.rules.names import NAME_MAX, derive_deployment_name
from deployments.spec.ensemble.parse import parse_ensemble
from deployments.spec.ensemble.problems import Problem
from deployments.spec.formats.answers import Doubt
from deployments.spec.translate import ProjectOutline, Translation, find_compose_service_names
from deployments.spec.translate.allowance_notes import merge_allowance_notes
from dmsweb.cli.common.optional_requests import warn_on_refusal
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployment.ensemble_file import read_valid_ensemble_text, report_ensemble_warnings
from dmsweb.cli.deployment.project import get_project_options
from dmsweb.cli.files.compose import ComposeFiles, read_compose
from dmsweb.cli.files.uploads import Uploads
from node.allowance.rules import EVERYBODY


@dataclass(frozen=True, slots=True)
class SourceOptions:
    """The options with which a person names the files. Without files, those of compose in the folder count.

    `service` is included whatever its profile is.
    """

    files: tuple[str, ...]
    profiles: tuple[str, ...] = ()
    env_files: tuple[str, ...] = ()
    service: str = ""

    def find_files(self, session: Session) -> ComposeFiles | None:
        """Return the files that these options mean; None if there are none."""
        return ComposeFiles.find(
            self.files, self.profiles, self.env_files, session.output.log, get_project_options().directory
        )


def source_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of `SourceOptions` to a verb."""
    for option in (
        click.option(
            "--env-file",
            "env_files",
            multiple=True,
            metavar="FILE",
            help="Compose file: variables, in place of .env beside it. Later files override earlier ones.",
        ),
        click.option(
            "--profile", "profiles", multiple=True, help="Compose file: include this profile; * for all."
        ),
        click.option(
            "--file",
            "-f",
            "files",
            multiple=True,
            help="Ensemble or compose file; - reads standard input. Several compose files are merged. Default: the "
            "compose file in this folder.",
        ),
    ):
        command = option(command)
    return command


def load_ensemble_text(
    session: Session, source: SourceOptions, uploads: Uploads | None = None, *, strict: bool
) -> tuple[str, list[Doubt]]:
    """Return the ensemble and its warnings, after printing them. Raises Refusal if the files are invalid.

    `uploads` gets what must be uploaded before the ensemble is deployed.
    """
    file, loaded = read_source(session, source, uploads)
    if isinstance(loaded, Translation):
        return _report_translation(session, file, loaded, strict=strict)
    text = read_valid_ensemble_text(file, loaded, uploads)
    return text, report_ensemble_warnings(session, file, text, strict=strict)


def read_source(
    session: Session, source: SourceOptions, uploads: Uploads | None
) -> tuple[str, Translation | bytes | None]:
    """Return the first file with the translation of compose files, or with the content of an ensemble."""
    if (compose_files := source.find_files(session)) is None:
        raise click.UsageError("name the file with -f; this folder has no compose file")
    files = compose_files.files
    try:
        content = read_compose(files[0])
    except Refusal:
        content = None  # the reader of ensembles says what is wrong
    if len(files) == 1 and (content is None or find_compose_service_names(content) is None):
        if content is not None and (source.profiles or source.env_files):
            raise click.UsageError(f"--profile and --env-file are for compose files; {files[0]} is none")
        return files[0], content
    project = get_project_options()
    services = (source.service, *project.staying)
    convert = partial(
        compose_files.translate, services=services, name=project.prefix, content=content, uploads=uploads
    )
    translation = convert()
    if any(".ports[" in problem.path for problem in translation.not_carried):
        translation = convert(numbers=replace(NUMBERS, port_own_from=_fetch_lowest_public_port(session)))
    if any(problem.needed_allowance for problem in translation.not_carried):
        translation = merge_allowance_notes(translation, _fetch_own_allowances(session))
    return files[0], translation


def find_project_outline(session: Session, source: SourceOptions | None = None) -> ProjectOutline | None:
    """Return the name and the services of the project that `deploy` takes from `source`; None if there is none."""
    source = source or SourceOptions(())
    if (files := source.find_files(session)) is None:
        return None
    outline = files.read_outline()
    if outline is not None and outline.name:
        return replace(outline, name=outline.name[:NAME_MAX])
    # The whole translation says what is wrong, or names a project whose own name has no Latin letter.
    ensemble = parse_ensemble(load_ensemble_text(session, source, strict=False)[0]).require_ensemble()
    return ProjectOutline(derive_deployment_name(ensemble), tuple(ensemble.allocations))


def _report_translation(
    session: Session, name: str, translation: Translation, *, strict: bool
) -> tuple[str, list[Doubt]]:
    """Print what differs from compose, and return the ensemble. Raises Refusal if there is none."""
    if translation.text is None:
        raise Refusal(
            "invalid_ensemble",
            f"{name} cannot be converted",
            reasons=tuple(
                Reason("compose", problem.message, _format_location(name, problem), hint=problem.hint)
                for problem in translation.errors
            ),
            hint=f"{DMS} translate {name} shows every detail",
        )
    differs = list_compose_differences(translation)
    for places, message in _group_by_message(name, differs):
        more = f" (and {len(places) - 1} more)" if len(places) > 1 else ""
        session.output.log(f"{places[0]}: differs: {message}{more}")
    if strict and differs:
        raise Refusal("warnings", f"{name}: {len(differs)} settings differ from compose")
    return translation.text, [problem.document() for problem in differs]


def list_compose_differences(translation: Translation) -> list[Problem]:
    """Return what differs from compose, which leaves out the services of other profiles, too."""
    return [problem for problem in translation.not_carried if not problem.inactive_profile]


def _group_by_message(name: str, problems: Sequence[Problem]) -> list[tuple[list[str], str]]:
    """Return each message once with its places: services that share an anchor share its differences."""
    places_by_message: dict[str, list[str]] = {}
    for problem in problems:
        hint = f"; {problem.hint}" if problem.hint else ""
        places_by_message.setdefault(f"{problem.message}{hint}", []).append(_format_location(name, problem))
    return [(places, message) for message, places in places_by_message.items()]


def _fetch_lowest_public_port(session: Session) -> int:
    """Return the lowest public port that a node of the site offers to its own people."""
    with warn_on_refusal(session.output, "the public ports of the site are not known"):
        offered = [str(node["public_ports"]["own_site"]) for node in session.pages("/nodes/")]
        return min(int(ports.partition("-")[0]) for ports in offered)
    return NUMBERS.port_own_from


def _fetch_own_allowances(session: Session) -> frozenset[str]:
    """Return what the host node allows the caller. What it allows only to the caller's teams is not known here."""
    with warn_on_refusal(session.output, "your allowances are not known"):
        rows = session.call("/dms/allowance/list")["Allowances"]
        me = session.get("/me/")["did"]
        return frozenset(
            f"{row['Allowance']} {row['Path']}".strip()
            for row in rows
            if row["For"] == EVERYBODY or row["DID"] == me
        )
    return frozenset()


def _format_location(name: str, problem: Problem) -> str:
    file = problem.file or name
    place = f"{file}:{problem.line}" if problem.line else file
    return f"{place}: {problem.path}" if problem.path else place
