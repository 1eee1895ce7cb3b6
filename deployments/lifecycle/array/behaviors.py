"""Behaviors of arrays: submit, list, inspect, cancel, run the rest again, delete."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.services import authorize
from deployments import gate
from deployments.access.sharing.teams import own_team
from deployments.given import Given, read_given, with_runtime
from deployments.lifecycle.array import messages
from deployments.lifecycle.array.feeding import NEW, demand_price
from deployments.lifecycle.array.rules.grid import Grid
from deployments.lifecycle.array.rules.tasks import Tasks
from deployments.lifecycle.array.selectors import array_get, arrays_visible_to
from deployments.lifecycle.array.services import (
    Options,
    array_cancel,
    array_delete,
    array_retry,
    array_submit,
    array_watched,
)
from deployments.models import Allocation, Array, ArrayTask
from deployments.placement.consent.rules import Machines
from deployments.rules.states import ArrayState, TaskState
from deployments.spec.ensemble.document import ensemble_document, ensemble_of
from node.actors.registry import Call, behavior
from node.machine.rules.instances import to_public_allocation_id

PATH = "/dms/node/deployment/array"


@behavior(
    f"{PATH}/new",
    request=messages.NewArrayRequest,
    response=messages.ArrayResponse,
    changes=True,
    audit="run an array[ called {Name}]",
)
def array_new(call: Call, request: messages.NewArrayRequest) -> messages.ArrayResponse:
    """Run an ensemble of tasks once for each index, or for each line.

    A task finds its index in DMS_ARRAY_INDEX, and its line in DMS_ARRAY_LINE. The tasks take turns in the queue.
    """
    _demand_deployer(call)
    tasks = Tasks.parse(request.indices, request.lines, request.grid)
    given = read_given(request.ensemble)
    machines = Machines.meant(request.machines, call.source)
    team = own_team(call.invoker, request.team, NEW) if request.team else None
    task = gate.Work(
        owner=call.invoker, node=call.node, ensemble=given.parsed.required(), machines=machines, team=team
    )
    at_once = min(tasks.at_once or len(tasks.lines), len(tasks.lines))
    gate.ask(task, agreed=request.agreed, queue=True, times=at_once)
    options = Options(
        name=request.name,
        retries=request.retries,
        retry_pause_s=NUMBERS.array_retry_pause_s if request.retry_pause_s is None else request.retry_pause_s,
        deadline_s=request.deadline_s,
        max_runtime_s=request.max_runtime_s,
        team=team,
        machines=machines,
        agreed=request.agreed,
        after=request.after,
    )
    array = array_submit(
        owner=call.invoker, node=call.node, given=given, tasks=tasks, options=options, now=call.now
    )
    return messages.ArrayResponse(array=_view(array))


def _demand_deployer(call: Call) -> None:
    """Raise Refusal unless the caller may deploy: each task is a deployment."""
    if not (decision := authorize(call.invoker, NEW)).allowed:
        detail = f"{call.invoker} may not invoke {NEW}: {decision.why}"
        raise Refusal("not_authorized", detail, status=403, hint="each task is a deployment", capability=NEW)


@behavior(
    f"{PATH}/cancel",
    request=messages.ArrayRequest,
    response=messages.ArrayResponse,
    changes=True,
    audit="cancel the array {ID}",
)
def array_cancelled(call: Call, request: messages.ArrayRequest) -> messages.ArrayResponse:
    """Cancel the tasks of an array that wait, and stop those that run. Logs and results stay."""
    array = array_get(call.invoker, request.id, to=call.path)
    return messages.ArrayResponse(array=_view(array_cancel(array, by=call.invoker)))


@behavior(
    f"{PATH}/retry",
    request=messages.RetryRequest,
    response=messages.RetryResponse,
    changes=True,
    audit="run the failed tasks of the array {ID} again",
)
def array_retried(call: Call, request: messages.RetryRequest) -> messages.RetryResponse:
    """Run the failed and cancelled tasks of an array again."""
    _demand_deployer(call)
    array = array_get(call.invoker, request.id, to=call.path)
    # Only the owner can agree to a price above the owner's limit.
    agreed = request.agreed and array.owner_id == call.invoker.pk
    resized = _resized(array, request)
    if resized and array.owner_id != call.invoker.pk:
        text = f"only {array.owner} may change the size or the time of {array.name}"
        raise Refusal(
            "not_authorized", text, status=403, hint="its tasks count against their quota and budget"
        )
    if (array.failed or array.cancelled or (resized and array.waiting)) and not (
        agreed or (array.agreed and not resized)
    ):
        demand_price(array, resized or read_given(array.ensemble))
    array, again = array_retry(array, agreed=agreed, resized=resized.parsed.required() if resized else None)
    return messages.RetryResponse(array=_view(array), again=again)


def _resized(array: Array, request: messages.RetryRequest) -> Given | None:
    """Return the array's ensemble with the size and the time of the request; None if that names neither."""
    sizes = {
        "cpu": ("cores", request.cores),
        "ram": ("size", request.ram_bytes),
        "disk": ("size", request.disk_bytes),
    }
    if request.gpus is None and not (request.max_runtime_s or any(value for _, value in sizes.values())):
        return None
    ensemble = ensemble_of(array.ensemble)
    if request.max_runtime_s:
        ensemble = with_runtime(replace(ensemble, max_runtime_ns=0), request.max_runtime_s)
    document = ensemble_document(ensemble)
    for resources in (body["resources"] for body in document["V1"]["allocations"].values()):
        for kind, (member, value) in sizes.items():
            resources[kind] = resources.get(kind, {}) | ({member: value} if value else {})
        if isinstance(request.gpus, str):
            resources["gpus"] = request.gpus
        elif request.gpus is not None:
            resources["gpus"] = (resources["gpus"][:1] or [{}]) * request.gpus
    return read_given(document)


@behavior(
    f"{PATH}/delete",
    request=messages.ArrayRequest,
    response=messages.ArrayResponse,
    changes=True,
    audit="delete the array {ID}",
)
def array_deleted(call: Call, request: messages.ArrayRequest) -> messages.ArrayResponse:
    """Delete an ended array with the logs and results of its tasks."""
    array = array_get(call.invoker, request.id, to=call.path)
    array_delete(array, actor=call.invoker.did)
    return messages.ArrayResponse(array=_view(array))


@behavior(
    "/dms/node/deployment/list/arrays", request=messages.ArrayListRequest, response=messages.ArrayListResponse
)
def array_list(call: Call, request: messages.ArrayListRequest) -> messages.ArrayListResponse:
    """List arrays with their progress."""
    rows = arrays_visible_to(call.invoker).select_related("owner")
    if request.running:
        rows = rows.filter(state=ArrayState.RUNNING)
    page = rows[request.offset : request.offset + request.limit]
    return messages.ArrayListResponse(arrays=[_view(row) for row in page], total=rows.count())


@behavior(
    "/dms/node/deployment/info/array", request=messages.ArrayInfoRequest, response=messages.ArrayInfoResponse
)
def array_info(call: Call, request: messages.ArrayInfoRequest) -> messages.ArrayInfoResponse:
    """Return the progress of an array, and a page of its tasks."""
    array = array_get(call.invoker, request.id, to=call.path)
    if request.watching:
        array_watched(array, call.invoker, call.now)
    rows = array.tasks.filter(index__gte=request.first).order_by("index")
    if request.states:
        rows = rows.filter(state__in=request.states)
    specs = ensemble_of(array.ensemble).allocations.values()
    return messages.ArrayInfoResponse(
        array=_view(array),
        results={spec.name: list(spec.results) for spec in specs},
        tasks=_tasks(list(rows[: request.limit]), Grid(array.grid)),
    )


def _view(array: Array) -> messages.ArrayView:
    return messages.ArrayView(
        id=array.pk,
        name=array.name,
        owner=str(array.owner),
        state=ArrayState(array.state),
        reason=array.reason,
        total=array.total,
        waiting=array.waiting,
        running=array.running,
        done=array.done,
        failed=array.failed,
        cancelled=array.cancelled,
        at_once=array.at_once,
        retries=array.retries,
        created_at=array.created_at,
        ended_at=array.ended_at,
    )


def _tasks(tasks: Sequence[ArrayTask], grid: Grid) -> list[messages.TaskView]:
    placed = defaultdict[str | None, dict[str, str]](dict)
    rows = Allocation.objects.filter(deployment__in=[task.deployment_id for task in tasks], current=True)
    for deployment, key, machine in rows.order_by("pk").values_list("deployment", "pk", "node__name"):
        placed[deployment][to_public_allocation_id(key)] = machine
    return [
        messages.TaskView(
            index=task.index,
            line=task.line,
            values=grid.values(task.index),
            state=TaskState(task.state),
            tries=task.tries,
            exit_code=task.exit_code,
            reason=task.reason,
            deployment=task.deployment_id or "",
            allocations=list(placed[task.deployment_id]),
            machine=", ".join(dict.fromkeys(placed[task.deployment_id].values())),
        )
        for task in tasks
    ]
