"""A provider's behaviors for the allocations of a job, below `/dms/ensemble/<id>/allocation`.

Each is a capability of its own. They also check that the caller orchestrates the job.
"""

from __future__ import annotations

from capabilities.rules.refusal import Refusal
from deployments.access.exec.behaviors import ExecResponse, exec_ticket
from deployments.access.inbox.answers import check_known, health_of, log_part, usage_of
from deployments.access.open.behaviors import OpenResponse, open_ticket
from deployments.engine.wishes import (
    allocation_restart_ask,
    allocation_start_ask,
    allocation_stop_ask,
)
from deployments.models import Allocation
from deployments.remote import allocation_messages as messages
from deployments.remote.selectors import right_to_room
from deployments.remote.services import bids, jobs
from deployments.remote.services.jobs import job_of
from deployments.rules.states import ALLOCATION_TERMINAL
from node.actors.registry import Call, behavior

BASE = "/dms/ensemble/{id}/allocation/"


@behavior(f"{BASE}logs", request=messages.LogPartRequest, response=messages.LogPart)
def allocation_logs(call: Call, request: messages.LogPartRequest) -> messages.LogPart:
    """Return the part of an allocation's log after a cursor; with `Follow`, wait a moment for new lines."""
    return log_part(_instance(call, request), request)


@behavior(f"{BASE}stats", request=messages.UsageRequest, response=messages.Usage)
def allocation_usage(call: Call, request: messages.UsageRequest) -> messages.Usage:
    """Return the newest resource sample of each running allocation of the ensemble."""
    deployment, _ = job_of(call.invoker, call.ensemble_id, request.epoch)
    rows = deployment.instances.all()
    if request.alloc_name:
        rows = rows.filter(pk=_instance(call, request).pk)
    return usage_of(rows, call.now)


@behavior(
    f"{BASE}restart",
    request=messages.OfAllocation,
    response=messages.Done,
    changes=True,
    audit="restart {AllocName:service} of {id:deployment}",
)
def allocation_restarted(call: Call, request: messages.OfAllocation) -> messages.Done:
    """Restart an allocation for its orchestrator, with the same resources and ports."""
    allocation_restart_ask(_welcome(call, request), actor=call.invoker.did, name=str(call.invoker))
    return messages.Done(ok=True)


@behavior(
    f"{BASE}start",
    request=messages.OfAllocation,
    response=messages.Done,
    changes=True,
    audit="start {AllocName:service} of {id:deployment}",
)
def allocation_begun(call: Call, request: messages.OfAllocation) -> messages.Done:
    """Start an allocation that has ended or that pauses before a restart; others are left alone."""
    instance = _welcome(call, request)
    ask = allocation_start_ask if instance.restart_at is None else allocation_restart_ask
    ask(instance, actor=call.invoker.did, name=str(call.invoker))
    return messages.Done(ok=True)


@behavior(f"{BASE}health", request=messages.OfAllocation, response=messages.Health)
def allocation_health(call: Call, request: messages.OfAllocation) -> messages.Health:
    """Return whether an allocation runs and passes its health check; without a check, running is enough."""
    return health_of(_instance(call, request))


@behavior(f"{BASE}health/register", request=messages.HealthRegisterRequest, response=messages.Done)
def allocation_health_registered(call: Call, request: messages.HealthRegisterRequest) -> messages.Done:
    """Accept the health check that the ensemble defines, which runs anyway; refuse any other."""
    return check_known(_instance(call, request), request.healthcheck)


@behavior(
    f"{BASE}shutdown",
    request=messages.OfAllocation,
    response=messages.Done,
    changes=True,
    audit="stop {AllocName:service} of {id:deployment}",
)
def allocation_shut_down(call: Call, request: messages.OfAllocation) -> messages.Done:
    """Stop an allocation permanently for its orchestrator."""
    allocation_stop_ask(_instance(call, request), actor=call.invoker.did, name=str(call.invoker))
    return messages.Done(ok=True)


@behavior(
    f"{BASE}exec",
    request=messages.RemoteExecRequest,
    response=ExecResponse,
    changes=True,
    audit="open a terminal in {AllocName:service} of {id:deployment}",
)
def allocation_command(call: Call, request: messages.RemoteExecRequest) -> ExecResponse:
    """Run a command inside an allocation for its orchestrator.

    The answer is a ticket for a WebSocket of this site, which carries the input and output.
    """
    return exec_ticket(call, _instance(call, request), request.run(), "/ws/site/exec/")


@behavior(
    f"{BASE}open",
    request=messages.RemoteOpenRequest,
    response=OpenResponse,
    changes=True,
    audit="connect to {AllocName:service} of {id:deployment}",
)
def allocation_open(call: Call, request: messages.RemoteOpenRequest) -> OpenResponse:
    """Connect to a TCP port of an allocation for its orchestrator.

    The answer is a ticket for WebSockets of this site, which carry the bytes.
    """
    return open_ticket(call, _instance(call, request), request.port, "/ws/site/port/", host=request.host)


def _instance(
    call: Call, request: messages.OfAllocation | messages.UsageRequest | messages.RemoteExecRequest
) -> Allocation:
    return jobs.instance_of(call.invoker, call.ensemble_id, request.epoch, request.alloc_name)


def _welcome(call: Call, request: messages.OfAllocation) -> Allocation:
    """Return an instance that may have another attempt. The right to its ensemble gives no room to an ended one."""
    row = _instance(call, request)
    if row.status in ALLOCATION_TERMINAL:
        if not (answer := right_to_room(call.invoker.did)).allowed:
            raise Refusal(
                "not_authorized", f"{call.invoker} may start nothing here: {answer.why}", status=403
            )
        bids.refuse_declined(call.invoker, row.deployment, [row])
    return row
