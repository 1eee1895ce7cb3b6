"""A provider's behaviors for the allocations of a job, below `/dms/ensemble/<id>/allocation`.

Each is a capability of its own. They also check that the caller orchestrates the job.
"""

from capabilities.rules.refusal import Refusal
from deployments.addresses.behaviors import OpenResponse, issue_port_ticket
from deployments.allocations.inbox_responses import (
    build_health_response,
    build_usage_response,
    confirm_healthcheck,
    read_log_part,
)
from deployments.browse.rules import POLLED
from deployments.engine.desired_state import (
    request_allocation_restart,
    request_allocation_start,
    request_allocation_stop,
)
from deployments.exec.behaviors import ExecResponse, issue_exec_ticket
from deployments.models import Allocation
from deployments.remote import allocation_messages as messages
from deployments.remote.selectors import check_commit_right
from deployments.remote.services import bids, jobs
from deployments.remote.services.jobs import get_job
from deployments.rules.states import ALLOCATION_TERMINAL
from node.actors.registry import Call, behavior

BASE = "/dms/ensemble/{id}/allocation/"


@behavior(f"{BASE}logs", request=messages.LogPartRequest, response=messages.LogPart, outlasts_agreement=True)
def allocation_logs(call: Call, request: messages.LogPartRequest) -> messages.LogPart:
    """Return the part of an allocation's log after a cursor; with `Follow`, wait a moment for new lines."""
    return read_log_part(_require_instance(call, request), request)


@behavior(f"{BASE}stats", request=messages.UsageRequest, response=messages.Usage)
def allocation_usage(call: Call, request: messages.UsageRequest) -> messages.Usage:
    """Return the newest resource sample of each running allocation of the ensemble."""
    deployment, _ = get_job(call.invoker, call.ensemble_id, request.epoch)
    rows = deployment.instances.all()
    if request.alloc_name:
        rows = rows.filter(pk=_require_instance(call, request).pk)
    return build_usage_response(rows, call.now)


@behavior(
    f"{BASE}restart",
    request=messages.OfAllocation,
    response=messages.Done,
    changes=True,
    audit="restart {AllocName:service} of {id:deployment}",
)
def allocation_restarted(call: Call, request: messages.OfAllocation) -> messages.Done:
    """Restart an allocation for its orchestrator, with the same resources and ports."""
    request_allocation_restart(
        _require_restartable(call, request), actor=call.invoker.did, name=str(call.invoker)
    )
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
    instance = _require_restartable(call, request)
    request_start = request_allocation_start if instance.restart_at is None else request_allocation_restart
    request_start(instance, actor=call.invoker.did, name=str(call.invoker))
    return messages.Done(ok=True)


@behavior(f"{BASE}health", request=messages.OfAllocation, response=messages.Health)
def allocation_health(call: Call, request: messages.OfAllocation) -> messages.Health:
    """Return whether an allocation runs and passes its health check; without a check, running is enough."""
    return build_health_response(_require_instance(call, request))


@behavior(f"{BASE}health/register", request=messages.HealthRegisterRequest, response=messages.Done)
def allocation_health_registered(call: Call, request: messages.HealthRegisterRequest) -> messages.Done:
    """Accept the health check that the ensemble defines, which runs anyway; refuse any other."""
    return confirm_healthcheck(_require_instance(call, request), request.healthcheck)


@behavior(
    f"{BASE}shutdown",
    request=messages.OfAllocation,
    response=messages.Done,
    changes=True,
    audit="stop {AllocName:service} of {id:deployment}",
)
def allocation_shut_down(call: Call, request: messages.OfAllocation) -> messages.Done:
    """Stop an allocation permanently for its orchestrator."""
    request_allocation_stop(_require_instance(call, request), actor=call.invoker.did, name=str(call.invoker))
    return messages.Done(ok=True)


@behavior(
    f"{BASE}exec",
    request=messages.RemoteExecRequest,
    response=ExecResponse,
    changes=True,
    audit="open a terminal in {AllocName:service} of {id:deployment}",
    is_audited_later=lambda request: request.files in POLLED,
)
def allocation_command(call: Call, request: messages.RemoteExecRequest) -> ExecResponse:
    """Run a command inside an allocation for its orchestrator.

    The response is a ticket for a WebSocket of this site, which carries the input and output.
    """
    return issue_exec_ticket(call, _require_instance(call, request), request.run(), "/ws/site/exec/")


@behavior(
    f"{BASE}open",
    request=messages.RemoteOpenRequest,
    response=OpenResponse,
    changes=True,
    audit="connect to {AllocName:service} of {id:deployment}",
)
def allocation_open(call: Call, request: messages.RemoteOpenRequest) -> OpenResponse:
    """Connect to a TCP port of an allocation for its orchestrator.

    The response is a ticket for WebSockets of this site, which carry the bytes.
    """
    return issue_port_ticket(
        call, _require_instance(call, request), request.port, "/ws/site/port/", host=request.host
    )


def _require_instance(
    call: Call, request: messages.OfAllocation | messages.UsageRequest | messages.RemoteExecRequest
) -> Allocation:
    return jobs.get_job_instance(call.invoker, call.ensemble_id, request.epoch, request.alloc_name)


def _require_restartable(call: Call, request: messages.OfAllocation) -> Allocation:
    """Return an instance that may have another attempt. The right to its ensemble gives no room to an ended one."""
    row = _require_instance(call, request)
    if row.status in ALLOCATION_TERMINAL:
        if not (decision := check_commit_right(call.invoker.did)).allowed:
            raise Refusal(
                "not_authorized", f"{call.invoker} may start nothing here: {decision.why}", status=403
            )
        bids.require_would_bid(call.invoker, row.deployment, [row])
    return row
