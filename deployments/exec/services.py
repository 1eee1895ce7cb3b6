"""Opens and ends exec sessions, remembers ssh logins, and checks whether they may go on.

Work on the files of an allocation or a volume is an exec session, too.
"""

import secrets
from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Final
from uuid import UUID

from django.db import transaction
from django.db.models import F, Q, QuerySet
from django.utils import timezone

from capabilities.audit.rules import mask_env_values
from capabilities.config.numbers import NUMBERS
from capabilities.key.custody import seal_secret, unseal_secret
from capabilities.models import AuditEntry, Identity
from capabilities.rules.legacy_text import SESSION_END_PREFIX
from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.statements import Statement
from capabilities.rules.supplies import Supply
from capabilities.services import get_api_token_key, record_audit_entry
from deployments.addresses.rules import hash_access_secret
from deployments.browse.rules import CHANGING, LISTING, POLLED, describe_file_action
from deployments.exec.rules import AUDIT_CHARS, SshCommand, describe_session_end, format_command_line
from deployments.exec.selectors import AllocationEndedError, find_stop_reason
from deployments.lending.transfer_rate import GuestRateLimit
from deployments.models import Allocation, ExecSession, SshLogin
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.rules.paths import build_allocation_path
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.sharing.checks import find_allocation_refusal
from deployments.statements.access import CommandExecuted, FilesChanged, InputAttached
from deployments.volumes.selectors import find_volume_refusal
from deployments.volumes.site_selectors import find_hosted_volume_refusal
from deployments.worker_interfaces import ExecCommand
from node.machines.rules.instances import to_public_allocation_id
from node.models import Volume
from node.peers.exclusions import describe_block
from node.wake import NETWORK_QUEUE, enqueue_on_commit

EXEC = "/dms/node/allocation/exec"
# Another process may open the session. Until then its row has the values of variables encrypted, behind this word.
SEALED = "sealed:"
PURPOSE = b"dms:exec-variable:1"
SESSIONS = Supply(
    "terminals and work on files",
    "exec_sessions_max",
    "too_many_sessions",
    "close a terminal, or try again later",
)

END_REVOKED: Final = "workers.tasks.streams.ssh_logins"


def create_exec_session(
    *,
    allocation: Allocation | None,
    owner: Identity,
    command: ExecCommand,
    source: str,
    remote_addr: str,
    now: datetime,
    volume: Volume | None = None,
) -> tuple[ExecSession, str]:
    """Create a session in an allocation or a volume, and return it with its ticket. Refusal if too many are open."""
    ticket = secrets.token_urlsafe(32)
    with transaction.atomic():
        _require_session_capacity(owner, allocation, now)
        session = ExecSession.objects.create(
            allocation=allocation,
            volume=volume,
            owner=owner,
            execution_id=allocation.execution_id if allocation else "",
            digest=hash_access_secret(ticket),
            command=mask_env_values(command.argv, _seal_value),
            tty=command.tty,
            rows=command.rows,
            columns=command.columns,
            term=command.term,
            user=command.user,
            attach=command.attach,
            files=command.files,
            source=source,
            remote_addr=remote_addr,
            created_at=now,
            expires_at=now + timedelta(seconds=NUMBERS.exec_ticket_lifetime_s),
        )
        if allocation is not None and (not command.files or command.files in CHANGING):
            record_timeline_event(
                allocation.deployment,
                EventKind.EXEC,
                _build_session_event(command, owner, allocation),
                allocation=allocation,
                actor=owner.did,
                session=session.pk,
                user=command.user,
            )
            broadcast_deployment_change(allocation.deployment)
    return session, ticket


def _seal_value(value: str) -> str:
    return SEALED + seal_secret(value.encode(), PURPOSE).hex()


def _unseal_value(value: str) -> str:
    return unseal_secret(bytes.fromhex(value.removeprefix(SEALED)), PURPOSE).decode()


def _build_session_event(command: ExecCommand, owner: Identity, allocation: Allocation) -> Statement:
    if command.attach:
        return InputAttached(allocation.name, actor=str(owner))
    if command.files:
        path = format_command_line(command.argv[:1])
        return FilesChanged(allocation.name, command.files, path, actor=str(owner))
    program = format_command_line(command.argv[:1])
    return CommandExecuted(allocation.name, program, actor=str(owner))


def _require_session_capacity(owner: Identity, allocation: Allocation | None, now: datetime) -> None:
    """Refuse another session if the person has the allowed number or their part already. Unused tickets count, too."""
    waiting = Q(opened_at=None, expires_at__gt=now)
    seen = Q(opened_at__isnull=False, seen_at__gt=now - timedelta(seconds=NUMBERS.exec_lost_s))
    rows = ExecSession.objects.filter(ended_at=None).filter(waiting | seen)
    own = of_person = rows.filter(owner=owner)
    if allocation is not None and allocation.owner_id == owner.pk and allocation.deployment.person:
        # The owner is another site, and each of its people has the allowed number.
        of_person = own.filter(allocation__deployment__person=allocation.deployment.person)
    if (count := of_person.count()) >= (limit := NUMBERS.exec_sessions_per_user_max):
        text = f"{owner} has {count} terminals open, and at most {limit} are allowed"
        raise Refusal(
            SESSIONS.code,
            f"{text} (DMS_EXEC_SESSIONS_PER_USER_MAX)",
            status=429,
            hint=SESSIONS.hint,
            reasons=(Reason("sessions", text, needed="1", available="0"),),
        )
    SESSIONS.require_capacity(own=own.count(), used=rows.count())


def open_exec_session(ticket: str, identity: Identity) -> ExecSession:
    """Open the session of a ticket. A ticket works once, for a short time, and only for the person who requested it."""
    now = timezone.now()
    rows = ExecSession.objects.filter(
        digest=hash_access_secret(ticket), owner=identity, opened_at=None, ended_at=None
    )
    if rows.filter(expires_at__gt=now).update(opened_at=now, seen_at=now) != 1:
        raise Refusal(
            "ticket_spent",
            "this ticket has been used, has expired or is not yours",
            status=403,
            hint=f"{EXEC} issues a new one, valid for {NUMBERS.exec_ticket_lifetime_s:g} s",
        )
    session = _with_relations(ExecSession.objects.all()).get(digest=hash_access_secret(ticket))
    # From now on only this process has the values, for `build_session_command`.
    if (kept := mask_env_values(session.command)) != session.command:
        ExecSession.objects.filter(pk=session.pk).update(command=kept)
    return session


def find_session_rate_limit(session: ExecSession) -> GuestRateLimit | None:
    """Return the machine's limit for guests if an open session transfers files."""
    target = session.allocation or session.volume
    return GuestRateLimit(target.node_id, session.owner) if target and session.files else None


def _with_relations(rows: QuerySet[ExecSession]) -> QuerySet[ExecSession]:
    return rows.select_related("owner", "allocation__deployment", "volume")


def find_ticket_site(ticket: str) -> Identity | None:
    """Return the site to which an unused ticket was issued. Return None for a person's ticket or a used one."""
    rows = ExecSession.objects.select_related("owner").filter(
        digest=hash_access_secret(ticket), source="peer", opened_at=None, ended_at=None
    )
    session = rows.first()
    return session.owner if session else None


def build_session_command(session: ExecSession) -> ExecCommand:
    """Return the command of a session that `open_exec_session` has returned."""
    return ExecCommand(
        argv=tuple(mask_env_values(session.command, _unseal_value)),
        tty=session.tty,
        rows=session.rows,
        columns=session.columns,
        term=session.term,
        user=session.user,
        attach=session.attach,
        files=session.files,
    )


def record_exec_progress(session: ExecSession, *, bytes_in: int, bytes_out: int, handle: str) -> None:
    """Store the progress of the session and that it is alive."""
    ExecSession.objects.filter(pk=session.pk, ended_at=None).update(
        seen_at=timezone.now(), bytes_in=bytes_in, bytes_out=bytes_out, handle=handle
    )


def close_exec_session(
    session: ExecSession, *, exit_code: int | None, reason: str = "", bytes_in: int = 0, bytes_out: int = 0
) -> bool:
    """Record the end of the session in its row and in the audit log. Return False if that was done already."""
    now = timezone.now()
    with transaction.atomic():
        changed = ExecSession.objects.filter(pk=session.pk, ended_at=None).update(
            ended_at=now, exit_code=exit_code, reason=reason[:40], bytes_in=bytes_in, bytes_out=bytes_out
        )
        if not changed:
            return False
        if session.files in CHANGING:
            # Its size counts for the quota. One that is being written is measured often anyway.
            Volume.objects.filter(pk=session.volume_id or 0, node__site="", charges={}).update(
                measured_at=None
            )
        if _repeats_audited_reading(session, exit_code, now):
            return True
        duration_s = (now - (session.opened_at or session.created_at)).total_seconds()
        # Leaving is an ordinary end of a terminal, but it cuts a transfer or a piped command short.
        ordinary = exit_code is not None or (reason == "closed" and session.tty)
        record_audit_entry(
            actor=session.owner.did,
            path=EXEC,
            outcome=AuditEntry.Outcome.ALLOWED if ordinary else AuditEntry.Outcome.FAILED,
            reason=f"{SESSION_END_PREFIX}{describe_session_end(exit_code, reason, duration_s)}",
            source=session.source,
            remote_addr=session.remote_addr,
            request={
                "Session": session.pk,
                **(
                    {"Volume": str(session.volume)}
                    if session.volume
                    else {"Allocation": to_public_allocation_id(session.allocation_id or "")}
                ),
                "Command": _format_audit_command(session),
                "User": session.user,
                "ExitCode": exit_code,
                "Seconds": round(duration_s, 3),
                "BytesIn": bytes_in,
                "BytesOut": bytes_out,
            },
        )
        if session.allocation is not None and not session.files:
            broadcast_deployment_change(session.allocation.deployment)
    return True


def _repeats_audited_reading(session: ExecSession, exit_code: int | None, now: datetime) -> bool:
    """Return whether the same caller has listed these files, or read this one, with the same outcome in this hour."""
    if session.files not in POLLED:
        return False
    earlier = ExecSession.objects.filter(
        ended_at__gte=now.replace(minute=0, second=0, microsecond=0),
        owner=session.owner_id,
        source=session.source,
        remote_addr=session.remote_addr,
        allocation=session.allocation_id,
        volume=session.volume_id,
        files=session.files,
        opened_at__isnull=False,
        exit_code__isnull=exit_code is None,
    ).exclude(pk=session.pk)
    if session.files in LISTING:
        return earlier.exists()
    return any(command[:1] == session.command[:1] for command in earlier.values_list("command", flat=True))


def _format_audit_command(session: ExecSession) -> str:
    if session.attach:
        return "(input)"
    if session.files:
        return describe_file_action(session.files, format_command_line(session.command[:1], AUDIT_CHARS))
    return format_command_line(mask_env_values(session.command), AUDIT_CHARS)


def list_lost_exec_sessions(now: datetime, node_id: UUID) -> list[ExecSession]:
    """Return the open sessions whose process has died, in allocations and volumes of this node or on other sites."""
    elsewhere = Q(allocation__isnull=False) & ~Q(allocation__node__site="")
    elsewhere |= Q(volume__isnull=False) & ~Q(volume__node__site="")
    rows = ExecSession.objects.filter(
        Q(allocation__node=node_id) | Q(volume__node=node_id) | elsewhere,
        opened_at__isnull=False,
        ended_at=None,
        seen_at__lt=now - timedelta(seconds=NUMBERS.exec_lost_s),
    )
    return list(_with_relations(rows))


def prune_exec_sessions(now: datetime) -> int:
    """Delete tickets that were never used and sessions that ended long ago."""
    old = Q(ended_at__lt=now - timedelta(seconds=NUMBERS.event_retention_s))
    unused = Q(opened_at=None, expires_at__lt=now - timedelta(seconds=NUMBERS.exec_lost_s))
    return ExecSession.objects.filter(old | unused).delete()[0]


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
