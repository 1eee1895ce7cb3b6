"""Checks the rights to a deployment as they are now, including the right to read the values in its ensemble.

Variables, commands and the content of files often hold passwords. So they go only to people who could get them anyway,
with a terminal or a new version.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from django.http import StreamingHttpResponse

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import authorize
from deployments.arrays.selectors import describe_array_access_denial
from deployments.ensemble.redaction import HIDDEN, format_redacted_source, redact_ensemble
from deployments.models import Array, Deployment, ExecSession
from deployments.selectors import allocations_visible_to, describe_access_denial
from deployments.versions.selectors import format_job_command

# Returns why an identity may not go on, or None.
AccessCheck = Callable[[Identity], Refusal | None]

EXEC_PATH: Final = "/dms/node/allocation/exec"
PATHS_THAT_REVEAL: Final = ("/dms/node/deployment/update", EXEC_PATH)
PATHS_THAT_SUBMIT: Final = ("/dms/node/deployment/new", "/dms/node/deployment/array/new")


def find_capability_refusal(identity: Identity, path: str) -> Refusal | None:
    """Return why the identity lacks the capability `path`, or None."""
    decision = authorize(identity, path)
    return None if decision.allowed else _build_unauthorized_refusal(identity, path, decision.why)


def find_allocation_refusal(identity: Identity, allocation_id: str, path: str) -> Refusal | None:
    """Return why the identity may not invoke `path` on an allocation, or None."""
    if refusal := find_capability_refusal(identity, path):
        return refusal
    rows = allocations_visible_to(identity).select_related("deployment")
    fields = ("deployment__owner", "deployment__team", "deployment__team_level")
    row = rows.only(*fields).filter(pk=allocation_id).first()
    if row is None:
        return Refusal("not_found", "the service no longer exists, or is no longer shared", status=404)
    reason = describe_access_denial(identity, row.deployment, path)
    return _build_unauthorized_refusal(identity, path, reason) if reason else None


def _build_unauthorized_refusal(identity: Identity, path: str, reason: str) -> Refusal:
    return Refusal(
        "not_authorized", f"{identity} may not invoke {path}: {reason}", status=403, capability=path
    )


class CheckedStream(StreamingHttpResponse):
    """A streamed response that the web server breaks off when the caller's login ends, or `check` refuses."""

    def __init__(self, content: Any, *, check: AccessCheck, content_type: str) -> None:
        super().__init__(content, content_type=content_type)
        self.check = check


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
    if identity.is_guest_account and identity.pk == owner_id:
        return True  # also after its agreement, when it has none of these capabilities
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
