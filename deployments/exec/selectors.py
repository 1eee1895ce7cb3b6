"""Reads sessions: which still run a command, and why the allocation of one has ended."""

from collections.abc import Collection
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.exec.rules import SshCommand
from deployments.models import Allocation, ExecSession
from deployments.rules.events import EventKind


class AllocationEndedError(Refusal):
    """The allocation has ended under an open session."""

    def __init__(self, reason: str = "") -> None:
        detail = (
            f"the session ended with its workload: {reason}"
            if reason
            else "the service has ended or restarted"
        )
        super().__init__("allocation_ended", detail, status=409)


def find_stop_reason(session: ExecSession) -> str:
    """Return why the attempt in which a session runs has ended or is being stopped; empty if nothing says so."""
    allocations = Allocation.objects.select_related("deployment").defer("spec")
    allocation = allocations.filter(pk=session.allocation_id or "").first()
    if allocation is None:
        return ""
    deployment = allocation.deployment
    same_attempt = allocation.execution_id == session.execution_id
    running = same_attempt and allocation.status == Allocation.Status.RUNNING
    if running and not (allocation.stopping or deployment.stopping):
        return ""
    # Only the timeline says whether it was sleep, its hours or a person, and still does after a quick wake.
    stops = deployment.events.filter(kind=EventKind.SHUTDOWN, at__gte=session.created_at)
    if stop := stops.exclude(data__has_key="cause").order_by("at").first():
        return stop.text
    reasons = (allocation.leave_reason, allocation.desired_reason if allocation.stopping else "")
    if any(reasons):
        return "; ".join(dict.fromkeys(filter(None, reasons)))
    if allocation.restarting or not same_attempt:
        return f"it restarts ({allocation.desired_reason})" if allocation.desired_reason else "it restarts"
    return allocation.why if allocation.reason else deployment.failure


def find_deployments_with_ssh_commands(deployment_ids: Collection[str], now: datetime) -> set[str]:
    """Return the deployments in which a connected client waits for `ssh HOST COMMAND`, without a terminal."""
    sessions = ExecSession.objects.filter(
        ended_at=None,
        seen_at__gt=now - timedelta(seconds=NUMBERS.exec_lost_s),
        tty=False,
        allocation__deployment__in=deployment_ids,
    )
    return {
        deployment_id
        for deployment_id, argv in sessions.values_list("allocation__deployment", "command")
        if (command := SshCommand.parse(argv)) and command.line is not None
    }
