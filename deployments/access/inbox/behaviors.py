"""Messages to the inbox of an allocation that this site orchestrates.

For a job, the behaviors below `/dms/ensemble/<id>/allocation/` give the same answers. `AllocName` is the allocation's
id, which is its inbox.
"""

from __future__ import annotations

from capabilities.rules.refusal import not_found
from deployments.access.inbox.answers import check_known, health_of, log_part, usage_of
from deployments.engine.wishes import allocation_start_ask
from deployments.lifecycle.allocation.instances import log_holder
from deployments.models import Allocation
from deployments.remote import allocation_messages as messages
from deployments.remote.services.routing import OWN_INBOX, route_to_allocation, site_of
from deployments.rules.sharing import Level
from deployments.selectors import allocation_of, allocations_visible_to, deployment_get, with_id
from node.actors.registry import Call, behavior


@behavior(
    f"{OWN_INBOX}start",
    request=messages.OfAllocation,
    response=messages.Done,
    changes=True,
    audit="start {AllocName:service}",
    share=Level.MANAGE,
)
def inbox_start(call: Call, request: messages.OfAllocation) -> messages.Done:
    """Start an allocation that has ended; one that runs, or waits for its start, is left alone."""
    serving = allocation_of(_found(call, request.alloc_name).deployment, request.alloc_name)
    allocation_start_ask(serving, actor=call.invoker.did, name=call.invoker.name)
    return messages.Done(ok=True)


@behavior(f"{OWN_INBOX}stats", request=messages.UsageRequest, response=messages.Usage, share=Level.SEE)
def inbox_stats(call: Call, request: messages.UsageRequest) -> messages.Usage:
    """Return the newest resource sample of an allocation that runs."""
    found = _found(call, request.alloc_name)
    return usage_of(Allocation.objects.filter(pk=found.pk), call.now)


@behavior(f"{OWN_INBOX}logs", request=messages.LogPartRequest, response=messages.LogPart, share=Level.SEE)
def inbox_logs(call: Call, request: messages.LogPartRequest) -> messages.LogPart:
    """Return the part of an allocation's log after a cursor; with `Follow`, wait a moment for new lines."""
    found = _found(call, request.alloc_name)
    holder, _ = log_holder(found, request.query())
    # The log of an instance that another site ran before has been copied here.
    if not (site_of(holder) and holder.current):
        return log_part(found, request)
    asked = {name: value for name, value in request.wire().items() if name not in ("Epoch", "AllocName")}
    return messages.LogPart.model_validate(route_to_allocation(found, "logs", asked).payload)


@behavior(f"{OWN_INBOX}health", request=messages.OfAllocation, response=messages.Health, share=Level.SEE)
def inbox_health(call: Call, request: messages.OfAllocation) -> messages.Health:
    """Return whether an allocation runs and passes its health check; without a check, running is enough."""
    return health_of(_found(call, request.alloc_name))


@behavior(
    f"{OWN_INBOX}health/register",
    request=messages.HealthRegisterRequest,
    response=messages.Done,
    share=Level.SEE,  # it only compares
)
def inbox_health_register(call: Call, request: messages.HealthRegisterRequest) -> messages.Done:
    """Accept the health check that the ensemble defines, which runs anyway; refuse any other."""
    return check_known(_found(call, request.alloc_name), request.healthcheck)


def _found(call: Call, key: str) -> Allocation:
    row = allocations_visible_to(call.invoker).filter(with_id(key)).first()
    if row is None:
        raise not_found("allocation", key or "(none given)")
    deployment_get(call.invoker, row.deployment_id, to=call.path)
    return row
