"""Behaviors of allocations: list, restart and stop them, and read what resources they use."""

from datetime import UTC, datetime, timedelta

from django.db.models import QuerySet
from pydantic import Field

from capabilities.config.numbers import NUMBERS
from capabilities.people.naming import format_qualified_name
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import parse_time_or_span
from deployments.allocations.rules.usage import (
    AllocationUsage,
    choose_chart_step_s,
    validate_point_count,
)
from deployments.allocations.selectors import (
    list_unresponsive_hosts,
    load_current_usage,
    load_usage_histories,
)
from deployments.engine.desired_state import (
    request_allocation_restart,
    request_allocation_stop,
    request_ordered_restart,
    start_ended_deployment,
)
from deployments.ensemble.workload.model import GRACE_MAX_S
from deployments.messages import GRACE_HELP, SILENT_HELP
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.rules.sharing import Level
from deployments.selectors import (
    AllocationView,
    allocations_visible_to,
    deployment_get,
    get_allocation_by_name,
    select_related_version,
    serialize_allocation,
)
from deployments.submission import gate
from deployments.vms.lost_disks import require_disks_kept
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.actors.rules.shapes import Shaped
from node.profile.rules.money import ABOVE_LIMIT


class AllocationsListResponse(Message):
    """The allocations that run or wait on this node, as far as the caller may see them."""

    allocations: list[Shaped[AllocationView]] = Field(alias="allocations")
    error: str = Field("", alias="error")


@behavior("/dms/node/allocations/list", request=Empty, response=AllocationsListResponse)
def allocations_list(call: Call, request: Empty) -> AllocationsListResponse:
    """List the allocations that run or wait on this node."""
    rows = (
        allocations_visible_to(call.invoker)
        .filter(node=call.node)
        .exclude(status__in=states.ALLOCATION_TERMINAL)
        .order_by("created_at")
    )
    return AllocationsListResponse(
        allocations=[serialize_allocation(row) for row in select_related_version(rows)]
    )


class AllocationControlRequest(Message):
    """An allocation, named by its deployment and its name in the ensemble."""

    id: str = Field(alias="ID", description="Id or name of the deployment.")
    allocation_name: str = Field(
        "",
        alias="AllocationName",
        description="Name of the allocation, or `node.allocation`. It may be empty if the deployment has only one.",
    )


class AllocationStopRequest(AllocationControlRequest):
    """An allocation, and the time that its container gets to end by itself."""

    grace_s: float | None = Field(None, alias="GraceSeconds", ge=0, le=GRACE_MAX_S, description=GRACE_HELP)


class AllocationControlResponse(Message):
    """`OK` means that the request is accepted. The allocation's status shows when it is done."""

    ok: bool = Field(True, alias="OK")
    allocation_id: str = Field(alias="AllocationID")
    unreached: list[str] | None = Field(None, alias="Unreached", description=SILENT_HELP)
    error: str = Field("", alias="Error")


class AllocationRestartRequest(AllocationControlRequest):
    """An allocation, several, or all of a deployment."""

    allocation_names: list[str] = Field(
        default_factory=list, alias="AllocationNames", max_length=1000, description="Restart these together."
    )
    all: bool = Field(False, alias="All", description="Restart all, also those that have ended.")


class AllocationRestartResponse(AllocationControlResponse):
    """`AllocationID` is the first of those that restart."""

    restarted: list[str] | None = Field(
        None, alias="Restarted", description="With AllocationNames or All: their names, as they start."
    )


@behavior(
    "/dms/node/allocation/restart",
    request=AllocationRestartRequest,
    response=AllocationRestartResponse,
    changes=True,
    audit="restart [{AllocationName:service} of ]{ID:deployment}",
    share=Level.MANAGE,
)
def allocation_restart(call: Call, request: AllocationRestartRequest) -> AllocationRestartResponse:
    """Restart allocations, in the order of `depends_on`. They keep their resources and ports."""
    actor, name = call.invoker.did, call.invoker.name
    if not (request.all or request.allocation_names):
        allocation = _require_allocation(call, request)
        _require_price_within_limit(call, allocation.deployment)
        require_disks_kept(call, request.id, [allocation])
        request_allocation_restart(allocation, actor=actor, name=name)
        return AllocationRestartResponse(**_build_accepted_response(allocation).model_dump())
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    names = [] if request.all else filter(None, (request.allocation_name, *request.allocation_names))
    named = {get_allocation_by_name(deployment, allocation_name) for allocation_name in names}
    rows = sorted(named or deployment.allocations.all(), key=lambda row: (row.level, row.name))
    rows = rows or [get_allocation_by_name(deployment, "")]  # which says that it was not placed
    _require_price_within_limit(call, deployment)
    require_disks_kept(call, request.id, rows)
    if deployment.status in states.TERMINAL:
        start_ended_deployment(
            deployment.pk, [row.pk for row in rows], actor=actor, name=name, now=call.now, viewer=call.invoker
        )
    else:
        request_ordered_restart(rows, actor=actor, name=name)
    return AllocationRestartResponse(
        allocation_id=rows[0].public_id,
        restarted=list(map(str, rows)),
        unreached=list_unresponsive_hosts(rows) or None,
    )


@behavior(
    "/dms/node/allocation/stop",
    request=AllocationStopRequest,
    response=AllocationControlResponse,
    changes=True,
    repeatable=True,
    audit="stop [{AllocationName:service} of ]{ID:deployment}",
    share=Level.MANAGE,
)
def allocation_stop(call: Call, request: AllocationStopRequest) -> AllocationControlResponse:
    """Stop one allocation for good. After its last allocation, the deployment is completed."""
    allocation = _require_allocation(call, request)
    require_disks_kept(call, request.id, [allocation])
    request_allocation_stop(
        allocation, actor=call.invoker.did, name=call.invoker.name, grace_s=request.grace_s
    )
    return _build_accepted_response(allocation)


def _build_accepted_response(allocation: Allocation) -> AllocationControlResponse:
    return AllocationControlResponse(
        allocation_id=allocation.public_id, unreached=list_unresponsive_hosts([allocation]) or None
    )


def _require_allocation(call: Call, request: AllocationControlRequest) -> Allocation:
    return get_allocation_by_name(
        deployment_get(call.invoker, request.id, to=call.path), request.allocation_name
    )


HOUR, EARLIEST = timedelta(hours=1), datetime.min.replace(tzinfo=UTC)


class AllocationStatsRequest(Message):
    """The allocations to report: those of one deployment, or all running ones that the caller may see.

    With `From`, `To` or `Step`, the response includes a history.
    """

    ensemble_id: str = Field(
        "",
        alias="EnsembleID",
        description="Id or name of a deployment; empty: all running allocations that the caller may see.",
    )
    allocation_name: str = Field(
        "",
        alias="AllocationName",
        description="Report only this allocation, or with `~ROUND` one instance; needs EnsembleID.",
    )
    from_: str | None = Field(
        None, alias="From", description="Start of the history, in RFC 3339; default: one hour before `To`."
    )
    to: str | None = Field(None, alias="To", description="End of the history, in RFC 3339; default: now.")
    step: int | None = Field(
        None,
        alias="Step",
        ge=1,
        le=86_400,
        description="Seconds between two points of the history; default: a step that yields about 360 points.",
    )
    limit: int = Field(100, alias="Limit", ge=1, le=1000)
    offset: int = Field(0, alias="Offset", ge=0)


class AllocationStatsResponse(Message):
    """Each allocation with its newest figures and, if requested, its `history`. Unknown figures are null."""

    ok: bool = Field(True, alias="OK")
    interval_s: float = Field(alias="IntervalSeconds", description="Seconds between two samples.")
    allocations: list[Shaped[AllocationUsage]] = Field(alias="Allocations")
    total: int = Field(alias="Total")
    error: str = Field("", alias="Error")


@behavior(
    "/dms/node/allocation/stats",
    request=AllocationStatsRequest,
    response=AllocationStatsResponse,
    share=Level.SEE,
)
def allocation_stats(call: Call, request: AllocationStatsRequest) -> AllocationStatsResponse:
    """Report how much CPU, memory, network, disk and GPU allocations use, now and over time."""
    window = _parse_history_window(request, call.now)
    rows = _select_allocations(call, request)
    page = list(
        rows.select_related("deployment", "node", "owner")[request.offset : request.offset + request.limit]
    )
    stats = load_current_usage(page, call.now)
    for row in page:
        if row.owner_id != call.invoker.pk:
            stats[row.pk]["deployment_full_name"] = format_qualified_name(row.owner, row.deployment.name)
    if window is not None:
        for key, history in load_usage_histories(page, *window).items():
            stats[key]["history"] = history
    return AllocationStatsResponse(
        interval_s=NUMBERS.allocation_sample_s, allocations=list(stats.values()), total=rows.count()
    )


def _select_allocations(call: Call, request: AllocationStatsRequest) -> QuerySet[Allocation]:
    visible = allocations_visible_to(call.invoker)
    if request.ensemble_id:
        deployment = deployment_get(call.invoker, request.ensemble_id, to=call.path)
        if request.allocation_name:
            return visible.filter(
                pk=get_allocation_by_name(deployment, request.allocation_name, replaced=True).pk
            )
        return visible.filter(deployment=deployment, current=True).order_by("level", "pk")
    if request.allocation_name:
        raise Refusal(
            "invalid_request",
            "AllocationName: the name of an allocation is unique only within a deployment",
            hint="give EnsembleID as well",
        )
    running = visible.exclude(status__in=states.ALLOCATION_TERMINAL)
    return running.filter(status=Allocation.Status.RUNNING).order_by("-started_at", "pk")


def _parse_history_window(
    request: AllocationStatsRequest, now: datetime
) -> tuple[datetime, datetime, int] | None:
    """Return the start, end and step of the requested history, or None if the request asks for none."""
    if request.from_ is None and request.to is None and request.step is None:
        return None
    end = parse_time_or_span("To", request.to, now) if request.to else now
    start = (
        parse_time_or_span("From", request.from_, now) if request.from_ else max(end, EARLIEST + HOUR) - HOUR
    )
    window_s = (end - start).total_seconds()
    if window_s <= 0:
        raise Refusal("invalid_request", "From is not before To", hint="give an earlier From")
    step = request.step or choose_chart_step_s(window_s)
    validate_point_count(window_s, step, NUMBERS.stats_points_max)
    return start, end, step


def _require_price_within_limit(call: Call, deployment: Deployment) -> None:
    """Raise Refusal if a restart would start an ended deployment above a price limit. Only `start` can agree."""
    if deployment.status not in states.TERMINAL or deployment.site:
        return
    try:
        gate.require_price_approval(
            gate.AdmissionRequest.from_deployment(deployment), call.invoker, agreed=False
        )
    except Refusal as refusal:
        if refusal.code == ABOVE_LIMIT:
            refusal.hint = f"{DMS} start {deployment.pk[:8]} asks whether you agree"
        raise
