"""Checks whether an exec session, or what an ssh session has left running, may go on."""

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.browse.rules import CHANGING
from deployments.exec.selectors import AllocationEndedError, find_stop_reason
from deployments.exec.services import EXEC
from deployments.models import Allocation, ExecSession, SshLogin
from deployments.rules import states
from deployments.rules.paths import build_allocation_path
from deployments.sharing.checks import find_allocation_refusal
from deployments.volumes.selectors import find_volume_refusal
from deployments.volumes.site_selectors import find_hosted_volume_refusal
from node.peers.exclusions import describe_block


def find_exec_refusal(identity: Identity, session: ExecSession) -> Refusal | None:
    """Return why the session may not continue, or None."""
    allocation = session.allocation
    if allocation is None:
        refused = find_hosted_volume_refusal if session.source == "peer" else find_volume_refusal
        return refused(identity, session.volume_id or 0)
    path = build_allocation_path(allocation.deployment_id, "exec") if session.source == "peer" else EXEC
    if refusal := find_allocation_refusal(identity, allocation.pk, path):
        return refusal
    reads = session.files and session.files not in CHANGING
    allowed = (Allocation.Status.RUNNING, *(states.ALLOCATION_TERMINAL if reads else ()))
    same = Allocation.objects.filter(pk=allocation.pk, status__in=allowed, execution_id=session.execution_id)
    if not same.exists():
        return AllocationEndedError(find_stop_reason(session))
    return None


def is_ssh_login_revoked(login: SshLogin) -> bool:
    """Say whether the processes of a login have to end. A token that has merely expired ends none."""
    unrevoked = SshLogin.objects.filter(pk=login.pk, revoked=False).exclude(owner__user__is_active=False)
    if not unrevoked.exists() or (login.from_peer and describe_block(login.owner.did)):
        return True
    path = build_allocation_path(login.allocation.deployment_id, "exec") if login.from_peer else EXEC
    return find_allocation_refusal(login.owner, login.allocation_id, path) is not None
