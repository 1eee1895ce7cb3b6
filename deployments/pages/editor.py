"""Reads the text in the editor of a page: an ensemble, or a compose file."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from capabilities.config.numbers import NUMBERS, Numbers
from capabilities.rules.refusal import Refusal
from deployments.rules.names import NAME_MAX
from deployments.spec.ensemble import parse_ensemble
from deployments.spec.translate import Translation, find_compose_service_names, translate_compose
from node.machine.services.ports import compute_lowest_public_port


def build_site_numbers() -> Numbers:
    """Return the numbers for a translation, with the ports that this site offers."""
    return replace(NUMBERS, port_own_from=compute_lowest_public_port())


def translate_if_compose(source: str, project: str = "") -> Translation | None:
    """Translate the text if it is a compose file; None for other text.

    The text has no folder to name the project, so by default its services do. Without a project, the volume `data` of
    one application would also be that of another.
    """
    services = find_compose_service_names(source)
    if services is None:
        return None
    return translate_compose(
        source, project=project or "-".join(services)[:NAME_MAX], numbers=build_site_numbers()
    )


def convert_to_ensemble_text(source: str, project: str = "") -> str:
    """Return the ensemble for a compose file, and other text as it is. Raises Refusal if the file is invalid."""
    translation = translate_if_compose(source, project)
    if translation is None:
        return source
    if translation.text is None:
        raise Refusal("invalid_ensemble", "the compose file cannot be converted", hint="see its errors")
    return translation.text


def list_editor_problems(source: str, refusal: Refusal) -> Sequence[Mapping[str, object]]:
    """Return the errors of the text, with their lines, or the refusal's reasons if the text has no errors."""
    errors = (translate_if_compose(source) or parse_ensemble(source)).errors
    documents = [error.document() for error in errors]
    return documents or [dict(reason.document()) for reason in refusal.reasons]
