"""Finds the deployment that a verb means: the one that is named, else the compose project of this folder."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.completion import deployment_names
from dmsweb.cli.common.session import Session

if TYPE_CHECKING:
    from deployments.translate import Outline

deployment_argument = click.argument("deployment", default="", shell_complete=deployment_names)


def meant(session: Session, deployment: str) -> str:
    """Return `deployment`, or if it is empty the name under which `deploy` submits this folder's project."""
    if deployment:
        return deployment
    project = _project(session)
    if project is None:
        raise click.UsageError(
            f"name the deployment, which {DMS} get deployments lists; this folder has no compose file"
        )
    return project.name


def meant_with_services(session: Session, words: Sequence[str]) -> tuple[str, tuple[str, ...]]:
    """Return the deployment and the services that `[DEPLOYMENT] [SERVICE...]` means.

    The first word is a service only if no deployment has that name, and this folder's project has such a service.
    """
    first, *others = [word for word in words if word] or [""]
    # An id or a name with a slash is no service, and costs neither a request nor the parser.
    if first and len(first) < 64 and "/" not in first and not _exists(session, first):
        try:
            project = _project(session)
        except Refusal:
            project = None
        if project is not None and _is_service(first, project):
            return project.name, (first, *others)
    return meant(session, first), tuple(others)


def _exists(session: Session, deployment: str) -> bool:
    try:
        session.deployment(deployment)
    except Refusal as refusal:
        return refusal.status != 404
    return True


def _is_service(word: str, project: Outline) -> bool:
    """Return whether a word names a service of the project, one of its copies, or an instance."""
    name = word.partition("~")[0]
    service, _, number = name.rpartition("-")
    return name in project.services or (number.isdecimal() and service in project.services)


def _project(session: Session) -> Outline | None:
    from dmsweb.cli.deployment.source import outline_here  # it loads the parser, which takes time

    return outline_here(session)
