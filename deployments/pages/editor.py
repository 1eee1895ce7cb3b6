"""Reads the text in the editor of a page: an ensemble, or a compose file."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from capabilities.config.numbers import NUMBERS, Numbers
from capabilities.rules.refusal import Refusal
from deployments.rules.names import NAME_MAX
from deployments.spec.ensemble import parse
from deployments.spec.translate import Translation, services_of, translate
from node.machine.services.ports import compute_lowest_public_port


def site_numbers() -> Numbers:
    """Return the numbers for a translation, with the ports that this site offers."""
    return replace(NUMBERS, port_own_from=compute_lowest_public_port())


def translated(source: str, project: str = "") -> Translation | None:
    """Translate the text if it is a compose file; None for other text.

    The text has no folder to name the project, so by default its services do. Without a project, the volume `data` of
    one application would also be that of another.
    """
    services = services_of(source)
    if services is None:
        return None
    return translate(source, project=project or "-".join(services)[:NAME_MAX], numbers=site_numbers())


def converted(source: str, project: str = "") -> str:
    """Return the ensemble for a compose file, and other text as it is. Raises Refusal if the file is invalid."""
    done = translated(source, project)
    if done is None:
        return source
    if done.text is None:
        raise Refusal("invalid_ensemble", "the compose file cannot be converted", hint="see its errors")
    return done.text


def problems_of(source: str, refusal: Refusal) -> Sequence[Mapping[str, object]]:
    """Return the errors of the text, with their lines, or the refusal's reasons if the text has no errors."""
    errors = (translated(source) or parse(source)).errors
    found = [error.document() for error in errors]
    return found or [dict(reason.document()) for reason in refusal.reasons]
