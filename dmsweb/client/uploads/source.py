"""Reads what is to be deployed: an ensemble, or compose files, which are converted on the fly."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.text import decode_text_file
from deployments.compose.allowance_notes import merge_allowance_notes
from deployments.compose.notes import Translation
from deployments.compose.translation import find_compose_service_names
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.problems import Problem
from deployments.formats.answers import Doubt
from deployments.formats.attached_compose_file import attach_compose_file
from deployments.rules.names import NAME_MAX, derive_deployment_name
from dmsweb.client.session import SiteSession, warn_on_refusal
from dmsweb.client.uploads.compose import ComposeFiles, read_compose
from dmsweb.client.uploads.ensemble_file import read_valid_ensemble_text, report_ensemble_warnings
from dmsweb.client.uploads.uploads import Uploads
from node.allowances.rules import EVERYBODY


def read_project_files(
    session: SiteSession,
    compose_files: ComposeFiles,
    uploads: Uploads | None,
    *,
    services: Sequence[str] = (),
    name: str = "",
) -> tuple[str, Translation | bytes | None]:
    """Return the first file with the translation of compose files, or with the content of an ensemble."""
    files = compose_files.files
    try:
        content = read_compose(files[0])
    except Refusal:
        content = None  # the reader of ensembles says what is wrong
    if len(files) == 1 and (content is None or find_compose_service_names(content) is None):
        return files[0], content
    convert = partial(compose_files.translate, services=services, name=name, content=content, uploads=uploads)
    translation = convert()
    if any(".ports[" in problem.path for problem in translation.not_carried):
        translation = convert(numbers=replace(NUMBERS, port_own_from=_fetch_lowest_public_port(session)))
    if any(problem.needed_allowance for problem in translation.not_carried):
        translation = merge_allowance_notes(translation, _fetch_own_allowances(session))
    if len(files) == 1 and content:
        translation = replace(translation, compose_file=decode_text_file(content, errors="replace"))
    return files[0], translation


def preview_project(compose_files: ComposeFiles, prefix: str) -> tuple[str, Ensemble | None]:
    """Return the name and the ensemble of files, as far as they are known without a site. This reports nothing."""
    files, name = compose_files.files, ""
    if not all(Path(file).is_file() for file in files):  # a pipe can be read only once
        return "", None
    with suppress(Refusal):
        if len(files) == 1 and find_compose_service_names(read_compose(files[0])) is None:
            text: str | None = read_valid_ensemble_text(files[0], uploads=Uploads())
        else:
            name = outline.name[:NAME_MAX] if (outline := compose_files.read_outline()) else ""
            text = compose_files.translate(name=prefix, uploads=Uploads()).text
        if text and (ensemble := parse_ensemble(text).ensemble):
            return derive_deployment_name(ensemble), ensemble
    return name, None


def finish_ensemble_text(
    session: SiteSession,
    file: str,
    loaded: Translation | bytes | None,
    uploads: Uploads | None,
    *,
    strict: bool,
) -> tuple[str, list[Doubt]]:
    """Return the ensemble for what `read_project_files` has read, and report its warnings. Raises Refusal."""
    if isinstance(loaded, Translation):
        text, differences = _report_translation(session, file, loaded, strict=strict)
        return text if uploads is None else attach_compose_file(text, loaded.compose_file), differences
    text = read_valid_ensemble_text(file, loaded, uploads)
    return text, report_ensemble_warnings(session, file, text, strict=strict)


def _report_translation(
    session: SiteSession, name: str, translation: Translation, *, strict: bool
) -> tuple[str, list[Doubt]]:
    """Report what differs from compose, and return the ensemble. Raises Refusal if there is none."""
    if translation.text is None:
        raise Refusal(
            "invalid_ensemble",
            f"{name} cannot be converted",
            reasons=tuple(
                Reason("compose", problem.message, _format_location(name, problem), hint=problem.hint)
                for problem in translation.errors
            ),
            hint=f"{DMS} deployments translate {name} shows every detail",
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


def _fetch_lowest_public_port(session: SiteSession) -> int:
    """Return the lowest public port that a node of the site offers to its own people."""
    with warn_on_refusal(session.output, "the public ports of the site are not known"):
        offered = [str(node["public_ports"]["own_site"]) for node in session.pages("/nodes/")]
        return min(int(ports.partition("-")[0]) for ports in offered)
    return NUMBERS.port_own_from


def _fetch_own_allowances(session: SiteSession) -> frozenset[str]:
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
