"""Builds the request that submits all tasks of an array again, as a new array."""

from capabilities.rules.refusal import Refusal
from deployments.arrays.rules.grid import ParameterGrid
from deployments.arrays.rules.tasks import format_indices
from deployments.chains.predecessors import find_current_predecessor
from deployments.chains.waits import build_never_met_refusal, unmount_results
from deployments.ensemble.document import deserialize_ensemble, serialize_ensemble
from deployments.ensemble.model import Ensemble
from deployments.models import Array
from deployments.rules.references import NameOwners
from deployments.submission.references import resolve_name_owners


def build_rerun_request(array: Array) -> dict[str, object]:
    """Return the request with which its owner repeats the array. Raise Refusal if it would be different work."""
    ensemble = deserialize_ensemble(array.ensemble)
    _require_same_name_owners(array, ensemble)
    after = []
    for wait in array.waits.all():
        if find_current_predecessor(array, wait):
            name = f"{wait.after_owner.did}/{wait.name}" if wait.after_owner else wait.after
            after.append({"Name": name, "AnyEnd": wait.any_end, "Results": wait.path})
            ensemble = unmount_results(ensemble, [wait])
        # As in a retry, the results of a deleted predecessor stay mounted. An array that still waited has none.
        elif not wait.met or (wait.path and array.awaits):
            raise build_never_met_refusal(f"{wait.name} is deleted", "run that again first")
    return {
        "Ensemble": serialize_ensemble(ensemble),
        "Name": array.name,
        "After": after,
        "Retries": array.retries,
        "RetryPauseSeconds": array.retry_pause_s,
        "DeadlineSeconds": array.deadline_s,
        "Team": str(array.team or ""),
        "Machines": array.machines,
        **_build_task_fields(array),
    }


def _build_task_fields(array: Array) -> dict[str, object]:
    lines = dict(array.tasks.order_by("index").values_list("index", "line"))
    limit = f"%{array.at_once}" if array.at_once else ""
    if not array.grid and any(lines.values()):
        # Blank lines get no task, so the others keep their numbers.
        return {"Indices": limit, "Lines": [lines.get(number, "") for number in range(1, max(lines) + 1)]}
    return {"Indices": format_indices(list(lines)) + limit, "Grid": ParameterGrid(array.grid).format_axes()}


def _require_same_name_owners(array: Array, ensemble: Ensemble) -> None:
    """A new array looks its names up anew, and must not silently get somebody else's. Datasets are pinned."""
    stored, current = NameOwners.parse(array.name_owners), resolve_name_owners(array.owner, ensemble)
    for kind, before, now in (
        ("secret", stored.secrets, current.secrets),
        ("disk image", stored.disk_images, current.disk_images),
    ):
        for name, owner in now.items():
            if before.get(name, owner) != owner:
                detail = f"the {kind} {name} has another owner than the one that {array.name} used"
                raise Refusal("conflict", detail, status=409, hint="submit a new array to use this one")
