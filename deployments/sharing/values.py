"""Decides who may read the values in an ensemble: variables, commands and the content of files.

They often hold passwords. So they go only to people who could get them anyway, with a terminal or a new version.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from capabilities.models import Identity
from capabilities.services import authorize
from deployments.arrays.selectors import describe_array_access_denial
from deployments.ensemble.redaction import HIDDEN, format_redacted_source, redact_ensemble
from deployments.models import Array, Deployment, ExecSession
from deployments.selectors import describe_access_denial
from deployments.versions.selectors import format_job_command

EXEC_PATH: Final = "/dms/node/allocation/exec"
PATHS_THAT_REVEAL: Final = ("/dms/node/deployment/update", EXEC_PATH)
PATHS_THAT_SUBMIT: Final = ("/dms/node/deployment/new", "/dms/node/deployment/array/new")


def may_read_values(identity: Identity, deployment: Deployment) -> bool:
    """Say whether somebody who sees a deployment may do more than watch it."""
    return _may_read(identity, deployment.owner_id, partial(describe_access_denial, identity, deployment))


def may_read_array_values(identity: Identity, array: Array) -> bool:
    """Say whether somebody who sees an array may read its command, and the lines and grid values of its tasks."""
    return _may_read(identity, array.owner_id, partial(describe_array_access_denial, identity, array))


def may_read_exec_arguments(identity: Identity, session: ExecSession) -> bool:
    """Say whether somebody who sees an exec session may read the arguments of its command."""
    if session.allocation is None:  # work on the files of a volume, whose arguments are paths
        return True
    # Having typed them is not enough, because the caller may be a token of that person which may only watch.
    if session.owner_id == identity.pk and authorize(identity, EXEC_PATH).allowed:
        return True
    return may_read_values(identity, session.allocation.deployment)


def _may_read(identity: Identity, owner_id: int, describe_denial: Callable[[str], str]) -> bool:
    paths = (*PATHS_THAT_SUBMIT, *PATHS_THAT_REVEAL) if identity.pk == owner_id else PATHS_THAT_REVEAL
    return any(authorize(identity, path).allowed and not describe_denial(path) for path in paths)


def get_visible_source(identity: Identity, deployment: Deployment) -> str:
    """Return the submitted text, or for a watcher one without values."""
    if may_read_values(identity, deployment):
        return deployment.source
    return format_redacted_source(deployment.ensemble)


def get_visible_ensemble(identity: Identity, deployment: Deployment) -> dict[str, object]:
    """Return the ensemble document, for a watcher without values."""
    if may_read_values(identity, deployment):
        return deployment.ensemble
    return redact_ensemble(deployment.ensemble)


def format_visible_command(identity: Identity, deployment: Deployment) -> str:
    """Return the command of a job, which is hidden from a watcher."""
    command = format_job_command(deployment)
    return HIDDEN if command and not may_read_values(identity, deployment) else command
