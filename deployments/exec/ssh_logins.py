"""Remembers who has used ssh in an allocation, so that a revocation also ends what they have left running."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from django.db.models import F, Q

from capabilities.models import Identity
from capabilities.services import get_api_token_key
from deployments.exec.rules import SshCommand
from deployments.models import Allocation, ExecSession, SshLogin
from deployments.worker_interfaces import ExecCommand
from node.wake import NETWORK_QUEUE, enqueue_on_commit

END_REVOKED: Final = "workers.tasks.streams.ssh_logins"


def remember_ssh_login(session: ExecSession, caller: Identity) -> SshLogin | None:
    """Return the login to which a session belongs, or None if it is no ssh session."""
    if session.allocation is None or session.files or session.attach or not SshCommand.parse(session.command):
        return None
    fields = {
        "allocation": session.allocation,
        "execution_id": session.execution_id,
        "owner": session.owner,
        "from_peer": session.source == "peer",
        "token_key": get_api_token_key(caller),
        "user": session.user,
        "revoked": False,
    }
    # Two first sessions at once make two rows, which is harmless.
    return SshLogin.objects.filter(**fields).first() or SshLogin.objects.create(**fields)


def mark_command(command: ExecCommand, login: SshLogin) -> ExecCommand:
    """Return an ssh command with the variable by which the processes of its login are found."""
    ssh = command.ssh
    assert ssh is not None
    # Virtual machines refuse ssh, so they have no processes to find.
    variables = {**ssh.variables, login.marker: "1"} if login.allocation.abilities.reaches_inside else {}
    return replace(command, argv=replace(ssh, variables=variables).argv)


def recheck_ssh_logins(user_ids: Iterable[int]) -> None:
    """Have a worker check the logins after the commit, because the rights of these accounts have changed."""
    if SshLogin.objects.filter(owner__user__in=user_ids).exists():
        enqueue_on_commit(END_REVOKED, queue=NETWORK_QUEUE)


def revoke_ssh_logins(token_keys: Iterable[str]) -> None:
    """Mark the logins of API tokens as revoked."""
    SshLogin.objects.filter(token_key__in=token_keys).update(revoked=True)


def forget_ended_ssh_logins() -> None:
    """Delete the logins whose processes have ended together with the allocation's attempt."""
    running = Q(allocation__status=Allocation.Status.RUNNING, allocation__execution_id=F("execution_id"))
    if ended := list(SshLogin.objects.exclude(running).values_list("pk", flat=True)):
        SshLogin.objects.filter(pk__in=ended).delete()
