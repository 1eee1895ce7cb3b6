"""Checks whether an exec session, or what an ssh session has left running, may go on."""

from __future__ import annotations

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.access.exec.selectors import AllocationEnded, find_stop_reason
from deployments.access.exec.services import EXEC
from deployments.access.sharing.checks import allocation_refused
from deployments.models import Allocation, ExecSession, SshLogin
from deployments.rules import states
from deployments.rules.browsing import CHANGING
from deployments.rules.paths import path_at
from deployments.storage.volume.remote.selectors import stored_refused
from deployments.storage.volume.selectors import volume_refused
from node.peers.exclusions import describe_block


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
        return AllocationEnded(find_stop_reason(session))
    return None


def is_ssh_login_revoked(login: SshLogin) -> bool:
    """Say whether the processes of a login have to end. A token that has merely expired ends none."""
    unrevoked = SshLogin.objects.filter(pk=login.pk, revoked=False).exclude(owner__user__is_active=False)
    if not unrevoked.exists() or (login.from_peer and describe_block(login.owner.did)):
        return True
    path = path_at(login.allocation.deployment_id, "exec") if login.from_peer else EXEC
    return allocation_refused(login.owner, login.allocation_id, path) is not None
