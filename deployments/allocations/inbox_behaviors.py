"""Messages to the inbox of an allocation that this site orchestrates.

For a job, the behaviors below `/dms/ensemble/<id>/allocation/` give the same answers. `AllocName` is the allocation's
id, which is its inbox.
"""

from capabilities.rules.refusal import not_found
from deployments.allocations.inbox_responses import (
    build_health_response,
    build_usage_response,
    confirm_healthcheck,
    read_log_part,
)
from deployments.engine.desired_state import request_allocation_start
from deployments.logs.selectors import resolve_log_instance
from deployments.models import Allocation
from deployments.remote import allocation_messages as messages
from deployments.remote.services.routing import OWN_INBOX, load_allocation_site, route_to_allocation
from deployments.rules.sharing import Level
from deployments.selectors import (
    allocations_visible_to,
    build_instance_id_filter,
    deployment_get,
    get_allocation_by_name,
)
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
    serving = get_allocation_by_name(
        _require_allocation(call, request.alloc_name).deployment, request.alloc_name
    )
    request_allocation_start(serving, actor=call.invoker.did, name=call.invoker.name)
    return messages.Done(ok=True)


@behavior(f"{OWN_INBOX}stats", request=messages.UsageRequest, response=messages.Usage, share=Level.SEE)
def inbox_stats(call: Call, request: messages.UsageRequest) -> messages.Usage:
    """Return the newest resource sample of an allocation that runs."""
    allocation = _require_allocation(call, request.alloc_name)
    return build_usage_response(Allocation.objects.filter(pk=allocation.pk), call.now)


@behavior(f"{OWN_INBOX}logs", request=messages.LogPartRequest, response=messages.LogPart, share=Level.SEE)
def inbox_logs(call: Call, request: messages.LogPartRequest) -> messages.LogPart:
    """Return the part of an allocation's log after a cursor; with `Follow`, wait a moment for new lines."""
    allocation = _require_allocation(call, request.alloc_name)
    holder, _ = resolve_log_instance(allocation, request.build_query())
    # The log of an instance that another site ran before has been copied here.
    if not (load_allocation_site(holder) and holder.current):
        return read_log_part(allocation, request)
    payload = {name: value for name, value in request.wire().items() if name not in ("Epoch", "AllocName")}
    return messages.LogPart.model_validate(route_to_allocation(allocation, "logs", payload).payload)


@behavior(f"{OWN_INBOX}health", request=messages.OfAllocation, response=messages.Health, share=Level.SEE)
def inbox_health(call: Call, request: messages.OfAllocation) -> messages.Health:
    """Return whether an allocation runs and passes its health check; without a check, running is enough."""
    return build_health_response(_require_allocation(call, request.alloc_name))


@behavior(
    f"{OWN_INBOX}health/register",
    request=messages.HealthRegisterRequest,
    response=messages.Done,
    share=Level.SEE,  # it only compares
)
def inbox_health_register(call: Call, request: messages.HealthRegisterRequest) -> messages.Done:
    """Accept the health check that the ensemble defines, which runs anyway; refuse any other."""
    return confirm_healthcheck(_require_allocation(call, request.alloc_name), request.healthcheck)


def _require_allocation(call: Call, key: str) -> Allocation:
    row = allocations_visible_to(call.invoker).filter(build_instance_id_filter(key)).first()
    if row is None:
        raise not_found("allocation", key or "(none given)")
    deployment_get(call.invoker, row.deployment_id, to=call.path)
    return row
