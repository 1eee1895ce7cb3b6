"""Finds the deployment that a verb means: the one that is named, else the compose project of this folder."""

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.compose.file_names import DOTENV, NAMES
from dmsweb.cli.common.completion import complete_deployment_names
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployments.project_options import ProjectOptions
from dmsweb.client import answers
from dmsweb.client.session import suppress_missing_or_forbidden
lazy from dmsweb.cli.deployments.source import SourceOptions, find_project_outline

if TYPE_CHECKING:
    from deployments.compose.translation import ProjectOutline

ID_LENGTH = 64
_ID = re.compile(r"[0-9a-f]{8,64}")

deployment_argument = click.argument("deployment", default="", shell_complete=complete_deployment_names)


def resolve_project_deployment_name(session: Session, project: ProjectOptions) -> str:
    """Return the name of the project's deployment."""
    return project.name or load_project_outline(session, project).name


def load_project_outline(session: Session, project: ProjectOptions) -> ProjectOutline:
    """Return the name and the services that the project's files have."""
    outline = find_project_outline(session, SourceOptions(project.files, project.profiles, project.env_files))
    if outline is None:
        raise click.UsageError(f"this folder has no compose file; name one: {DMS} compose -f FILE")
    return outline


def resolve_deployment_name(session: Session, deployment: str) -> str:
    """Return `deployment`, or if it is empty the name under which `deploy` submits this folder's project."""
    if deployment:
        return deployment
    if session.project is not None:
        return session.project()
    project = find_current_project(session)
    if project is None:
        raise click.UsageError(
            f"name the deployment, which {DMS} ps --all lists; this folder has no compose file"
        )
    return project.name


def resolve_deployment_and_services(session: Session, words: Sequence[str]) -> tuple[str, tuple[str, ...]]:
    """Return the deployment and the services that `[DEPLOYMENT] [SERVICE...]` means.

    The first word is a service only if no deployment has that name, and this folder's project has such a service.
    After `compose`, every word is a service.
    """
    names = tuple(filter(None, words))
    if session.project is not None:
        return session.project(), names
    first, *others = names or [""]
    # An id or a name with a slash is no service, and costs neither a request nor the parser.
    if (
        first
        and len(first) < ID_LENGTH
        and "/" not in first
        and _may_have_compose_file()
        and not deployment_exists(session, first)
    ):
        try:
            project = find_current_project(session)
        except Refusal:
            project = None
        if project is not None and _is_service(first, project):
            return project.name, names
    return resolve_deployment_name(session, first), tuple(others)


def deployment_exists(session: Session, deployment: str) -> bool:
    """Return False if the site says that it has no such deployment."""
    try:
        session.deployment(deployment)
    except Refusal as refusal:
        return refusal.status != 404
    return True


def find_own_deployment(session: Session, name: str) -> answers.DeploymentDetail | None:
    """Return the deployment that `apply` would change, or nothing. A name without an owner means one's own."""
    try:
        document = session.deployment(name)
    except Refusal as refusal:
        if refusal.status == 404 or refusal.code == "ambiguous":
            return None
        raise
    return None if document["name"] == name and document["owner"] != session.get("/me/")["did"] else document


def require_own_project(session: Session, project: str) -> None:
    """Raise Refusal if the name of a project would mean a deployment of somebody else. Many projects are called app."""
    owner = ""
    with suppress_missing_or_forbidden():
        owner = "" if find_own_deployment(session, project) else session.deployment(project)["owner_name"]
    if owner:
        hint = f"to delete that of {owner}, name it: {DMS} delete {owner}/{project}"
        raise Refusal("not_found", f"you have no deployment called {project}", status=404, hint=hint)


def fetch_display_name(session: Session, deployment: str) -> str:
    """Return the name for an answer about a deployment: the word that was typed, unless that is an id."""
    if _ID.fullmatch(deployment):
        with suppress(Refusal):  # a token may allow a behavior, and no list
            return str(session.deployment(deployment)["name"])
    return deployment


def _is_service(word: str, project: ProjectOutline) -> bool:
    """Return whether a word names a service of the project, one of its copies, or an instance."""
    name = word.partition("~")[0]
    service, _, number = name.rpartition("-")
    return name in project.services or (number.isdecimal() and service in project.services)


def find_current_project(session: Session) -> ProjectOutline | None:
    """Return the compose project of this folder; None if it has none."""
    if not _may_have_compose_file():
        return None
    return find_project_outline(session)


def _may_have_compose_file() -> bool:
    """Return whether anything here could name a compose file."""
    if os.environ.get("COMPOSE_FILE") or os.environ.get("COMPOSE_ENV_FILES"):
        return True
    try:
        folders = (Path(), *Path.cwd().parents)
        return Path(DOTENV).is_file() or any(
            (folder / name).is_file() for folder in folders for name in NAMES
        )
    except OSError:  # the folder is gone, or is another user's
        return False
