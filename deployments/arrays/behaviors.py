"""Behaviors of arrays: submit, list, inspect, cancel, run the rest again, delete."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.people.naming import require_owner_in_name
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import authorize
from deployments.arrays import messages
from deployments.arrays.feeder import NEW, require_array_price_approval
from deployments.arrays.rules.grid import ParameterGrid
from deployments.arrays.rules.tasks import ArrayTaskSet
from deployments.arrays.selectors import arrays_visible_to, get_array
from deployments.arrays.services import (
    ArrayOptions,
    cancel_array,
    continue_array,
    delete_array,
    mark_array_watched,
    retry_array,
    submit_array,
)
from deployments.chains.visibility import reveal_predecessors
from deployments.ensemble.document import deserialize_ensemble, serialize_ensemble
from deployments.ensemble.fields.allocations import AllocationSpec
from deployments.models import Allocation, Array, ArrayTask
from deployments.rules.consent import Machines
from deployments.rules.states import ArrayState, TaskState
from deployments.sharing.checks import may_read_array_values
from deployments.sharing.teams import require_permitted_team
from deployments.submission import gate
from deployments.submission.compose_file import parse_ensemble_or_compose
from deployments.submission.submitted_file import SubmittedFile, apply_max_runtime, parse_submitted_file
from node.actors.idempotency import recovers
from node.actors.registry import Call, behavior
from node.machines.rules.instances import to_public_allocation_id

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
    _require_deploy_right(call)
    tasks = ArrayTaskSet.parse(request.indices, request.lines, request.grid)
    submitted = parse_ensemble_or_compose(call.invoker, request, request.name)
    machines = Machines.from_request(request.machines, call.source)
    team = require_permitted_team(call.invoker, request.team, NEW) if request.team else None
    task = gate.AdmissionRequest(
        owner=call.invoker,
        node=call.node,
        ensemble=submitted.parsed.require_ensemble(),
        machines=machines,
        team=team,
    )
    earlier = get_array(call.invoker, request.continues) if request.continues else None
    remaining = len(tasks.lines) - (earlier.done if earlier else 0)
    concurrency = max(1, min(tasks.at_once or remaining, remaining))
    gate.require_owner_approval(task, agreed=request.agreed, queue=True, concurrency=concurrency)
    options = ArrayOptions(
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
    if earlier:
        array = continue_array(earlier, by=call.invoker, submitted=submitted, tasks=tasks, options=options)
    else:
        array = submit_array(
            owner=call.invoker,
            node=call.node,
            submitted=submitted,
            tasks=tasks,
            options=options,
            now=call.now,
        )
    return messages.ArrayResponse(array=_serialize_array(array, call.invoker))


@recovers(f"{PATH}/new")
def _recover_array_new(request: messages.NewArrayRequest, work_id: str) -> messages.ArrayResponse:
    if (array := Array.objects.filter(pk=work_id).first()) is None:
        raise not_found("array", work_id)
    return messages.ArrayResponse(array=_serialize_array(array, array.owner))


@recovers(f"{PATH}/delete")
def _recover_array_delete(request: messages.ArrayRequest, work_id: str) -> messages.ArrayResponse:
    # The response would describe the array, of which nothing is left.
    raise Refusal("already_deleted", f"the array {work_id} has been deleted", status=404)


def _require_deploy_right(call: Call) -> None:
    """Raise Refusal unless the caller may deploy: each task is a deployment."""
    if not (decision := authorize(call.invoker, NEW)).allowed:
        detail = f"{call.invoker} may not invoke {NEW}: {decision.why}"
        raise Refusal("not_authorized", detail, status=403, hint="each task is a deployment", capability=NEW)


@behavior(
    f"{PATH}/cancel",
    request=messages.ArrayRequest,
    response=messages.ArrayResponse,
    changes=True,
    repeatable=True,
    audit="cancel the array {ID}",
)
def array_cancel(call: Call, request: messages.ArrayRequest) -> messages.ArrayResponse:
    """Cancel the tasks of an array that wait, and stop those that run. Logs and results stay."""
    array = get_array(call.invoker, request.id, to=call.path)
    return messages.ArrayResponse(array=_serialize_array(cancel_array(array, by=call.invoker), call.invoker))


@behavior(
    f"{PATH}/retry",
    request=messages.RetryRequest,
    response=messages.RetryResponse,
    changes=True,
    audit="run the failed tasks of the array {ID} again",
)
def array_retry(call: Call, request: messages.RetryRequest) -> messages.RetryResponse:
    """Run the failed and cancelled tasks of an array again."""
    _require_deploy_right(call)
    array = get_array(call.invoker, request.id, to=call.path)
    # Only the owner can agree to a price above the owner's limit.
    agreed = request.agreed and array.owner_id == call.invoker.pk
    resized = _resize_ensemble(array, request)
    if resized and array.owner_id != call.invoker.pk:
        text = f"only {array.owner} may change the size or the time of {array.name}"
        raise Refusal(
            "not_authorized", text, status=403, hint="its tasks count against their quota and budget"
        )
    if (array.failed or array.cancelled or (resized and array.waiting)) and not (
        agreed or (array.agreed and not resized)
    ):
        require_array_price_approval(array, resized or parse_submitted_file(array.ensemble, stored=True))
    array, retried = retry_array(
        array, by=call.invoker, agreed=agreed, resized=resized.parsed.require_ensemble() if resized else None
    )
    return messages.RetryResponse(array=_serialize_array(array, call.invoker), again=retried)


def _resize_ensemble(array: Array, request: messages.RetryRequest) -> SubmittedFile | None:
    """Return the array's ensemble with the size and the time of the request; None if that names neither."""
    sizes = {
        "cpu": ("cores", request.cores),
        "ram": ("size", request.ram_bytes),
        "disk": ("size", request.disk_bytes),
    }
    if request.gpus is None and not (request.max_runtime_s or any(value for _, value in sizes.values())):
        return None
    ensemble = deserialize_ensemble(array.ensemble)
    if request.max_runtime_s:
        ensemble = apply_max_runtime(replace(ensemble, max_runtime_ns=0), request.max_runtime_s)
    document = serialize_ensemble(ensemble)
    for resources in (body["resources"] for body in document["V1"]["allocations"].values()):
        for kind, (field, value) in sizes.items():
            resources[kind] = resources.get(kind, {}) | ({field: value} if value else {})
        if isinstance(request.gpus, str):
            resources["gpus"] = request.gpus
        elif request.gpus is not None:
            resources["gpus"] = (resources["gpus"][:1] or [{}]) * request.gpus
    return parse_submitted_file(document, stored=True)


@behavior(
    f"{PATH}/delete",
    request=messages.DeleteArrayRequest,
    response=messages.ArrayResponse,
    changes=True,
    audit="delete the array {ID}",
)
def array_delete(call: Call, request: messages.DeleteArrayRequest) -> messages.ArrayResponse:
    """Delete an ended array with the logs and results of its tasks."""
    array = get_array(call.invoker, request.id, to=call.path)
    require_owner_in_name(call.invoker, request.found_by or request.id, array.owner, array.name)
    delete_array(array, actor=call.invoker.did)
    return messages.ArrayResponse(array=_serialize_array(array, call.invoker))


@behavior(
    "/dms/node/deployment/list/arrays", request=messages.ArrayListRequest, response=messages.ArrayListResponse
)
def array_list(call: Call, request: messages.ArrayListRequest) -> messages.ArrayListResponse:
    """List arrays with their progress."""
    rows = arrays_visible_to(call.invoker).select_related("owner")
    if request.running:
        rows = rows.filter(state=ArrayState.RUNNING)
    page = rows[request.offset : request.offset + request.limit]
    return messages.ArrayListResponse(arrays=_serialize_arrays(list(page), call.invoker), total=rows.count())


@behavior(
    "/dms/node/deployment/info/array", request=messages.ArrayInfoRequest, response=messages.ArrayInfoResponse
)
def array_info(call: Call, request: messages.ArrayInfoRequest) -> messages.ArrayInfoResponse:
    """Return the progress of an array, and a page of its tasks."""
    array = get_array(call.invoker, request.id, to=call.path)
    if request.watching:
        mark_array_watched(array, call.invoker, call.now)
    rows = array.tasks.filter(index__gte=request.first).order_by("index")
    if request.states:
        rows = rows.filter(state__in=request.states)
    specs = deserialize_ensemble(array.ensemble).allocations.values()
    return messages.ArrayInfoResponse(
        array=_serialize_array(array, call.invoker),
        results={spec.name: _list_downloaded_paths(spec) for spec in specs},
        tasks=serialize_tasks(array, list(rows[: request.limit]), call.invoker),
    )


def _list_downloaded_paths(spec: AllocationSpec) -> list[str]:
    """Return the named results. A script without any returns the changes in its folder, and an image does not."""
    if spec.keep_changes and spec.workload.python and not spec.named_results:
        return [f"{spec.keep_changes}/."]
    return list(spec.named_results)


def _serialize_array(array: Array, viewer: Identity) -> messages.ArrayView:
    return _serialize_arrays([array], viewer)[0]


def _serialize_arrays(arrays: Sequence[Array], viewer: Identity) -> list[messages.ArrayView]:
    reveal_predecessors(viewer, arrays)
    return [_build_array_view(array) for array in arrays]


def _build_array_view(array: Array) -> messages.ArrayView:
    return messages.ArrayView(
        id=array.pk,
        name=array.name,
        owner=str(array.owner),
        state=ArrayState(array.state),
        reason=array.reason,
        reason_code=array.reason_code,
        reason_fields=array.reason_fields,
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


def serialize_tasks(array: Array, tasks: Sequence[ArrayTask], viewer: Identity) -> list[messages.TaskView]:
    """Return tasks with their allocations and machines, in one query."""
    grid, shows_values = ParameterGrid(array.grid), may_read_array_values(viewer, array)
    placed = defaultdict[str | None, dict[str, str]](dict)
    rows = Allocation.objects.filter(deployment__in=[task.deployment_id for task in tasks], current=True)
    for deployment, key, machine in rows.order_by("pk").values_list("deployment", "pk", "node__name"):
        placed[deployment][to_public_allocation_id(key)] = machine
    return [
        messages.TaskView(
            index=task.index,
            line=task.line if shows_values else "",
            values=grid.get_combination(task.index) if shows_values else {},
            state=TaskState(task.state),
            tries=task.tries,
            exit_code=task.exit_code,
            reason=task.reason,
            reason_code=task.reason_code,
            reason_fields=task.reason_fields,
            deployment=task.deployment_id or "",
            allocations=list(placed[task.deployment_id]),
            machine=", ".join(dict.fromkeys(placed[task.deployment_id].values())),
        )
        for task in tasks
    ]
