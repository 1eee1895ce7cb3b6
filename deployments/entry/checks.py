"""Checks whether an exec session may go on."""

from __future__ import annotations

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.access.exec.services import EXEC
from deployments.access.sharing.checks import allocation_refused
from deployments.models import Allocation, ExecSession
from deployments.rules import states
from deployments.rules.browsing import CHANGING
from deployments.rules.paths import path_at
from deployments.storage.volume.remote.selectors import stored_refused
from deployments.storage.volume.selectors import volume_refused


def exec_refused(identity: Identity, session: ExecSession) -> Refusal | None:
    """Return why the session may not continue, or None."""
    allocation = session.allocation
    if allocation is None:
        refused = stored_refused if session.source == "peer" else volume_refused
        return refused(identity, session.volume_id or 0)
    path = path_at(allocation.deployment_id, "exec") if session.source == "peer" else EXEC
    if refusal := allocation_refused(identity, allocation.pk, path):
        return refusal
    reads = session.files and session.files not in CHANGING
    allowed = (Allocation.Status.RUNNING, *(states.ALLOCATION_TERMINAL if reads else ()))
    same = Allocation.objects.filter(pk=allocation.pk, status__in=allowed, execution_id=session.execution_id)
    if not same.exists():
        return Refusal("allocation_ended", "the allocation has ended or restarted", status=409)
    return None
