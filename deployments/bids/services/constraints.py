"""Builds bid requests, with the constraints that volumes, packages and failed starts add to the ensemble.

Only another try shows whether a failed start is the machine's fault. A launch that finds no other machine fails with
the cause of the start.

The orchestrator has to compare the versions of a job's frameworks with the cards in each bid, because a provider gets
the files only after its commit.
"""

import posixpath
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from functools import lru_cache
from itertools import chain
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models import Q
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.snapshot import read_once
from capabilities.rules.variables import parse_variables
from deployments.allocations.rules.start_faults import START_CAUSES
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.services.predecessors import build_deployment_claimant
from deployments.code.uploads import find_project_mount, read_uploaded_text
from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.ensemble.workload.python import PythonEnvironment
from deployments.models import Allocation, ArrayTask, Deployment
from deployments.rules.failures import describe_cause
from deployments.rules.pins import load_pins
from deployments.rules.states import AllocationStatus, Desired
from deployments.scripts.frameworks import Framework, is_gpu_check_off
from deployments.scripts.locked_frameworks import (
    find_kept_frameworks,
    find_locked_frameworks,
    find_pinned_frameworks,
)
from deployments.scripts.pins import Pins
from deployments.services.timeline import load_last_start_time
from deployments.versions.selectors import load_version_ensemble
from deployments.volumes.homes import locate_volume_homes, may_leave_volumes, pin_to_volume_homes

# After this time a machine is asked again, because its owner may have repaired it.
AVOIDANCE: Final = timedelta(minutes=30)
_FAILED_START: Final = Q(status=AllocationStatus.FAILED, reason__in=START_CAUSES, started_at=None)

LOCK_MAX_BYTES: Final = 16 << 20


def build_ensemble_bid_request(
    owner: Identity, ensemble: Ensemble, deployment_name: str
) -> RequestedEnsemble:
    """Return the bid request for an ensemble that would be the owner's deployment with the name `deployment_name`."""
    return pin_to_volume_homes(
        RequestedEnsemble.from_ensemble(ensemble), locate_volume_homes(owner, ensemble, deployment_name)
    )


def build_deployment_bid_request(
    deployment: Deployment, ensemble: Ensemble, names: Sequence[str] | None = None
) -> RequestedEnsemble:
    """Return the bid request for a deployment, or for its ensemble nodes with these names."""
    places = locate_volume_homes(
        deployment.owner, ensemble, deployment.name, deployment.pk, deployment.predecessors
    )
    update = deployment.updates.filter(pk=deployment.update_id).first() if deployment.update_id else None
    moving = update.origins if update else {}  # their volumes come along
    held = {
        name: homes
        for name, homes in places.items()
        if name not in moving and not may_leave_volumes(deployment, homes)
    }
    requested = replace(
        RequestedEnsemble.from_ensemble(ensemble, names), claimant=build_deployment_claimant(deployment)
    )
    requested = pin_to_volume_homes(requested, held, deployment.pk)
    nodes = (
        replace(node, frameworks=list_node_frameworks(deployment, ensemble, node.name))
        for node in requested.nodes
    )
    requested = replace(requested, nodes=tuple(nodes))
    if deployment.only_tasks and len(ensemble.allocations) == 1 and not update:
        is_pinned = any(node.peer for node in requested.nodes)
        return requested.avoid_machines(explain_avoided_machines(deployment, is_pinned=is_pinned))
    return requested


class FailedStart(NamedTuple):
    """An instance that has failed before its program ever ran."""

    key: str
    node_id: UUID
    peer_id: str
    cause: str
    ended_at: datetime
    desired: str


def list_failed_starts(deployment: Deployment) -> list[FailedStart]:
    """Return those of a deployment's desired version, since somebody last started it."""
    rows = deployment.instances.filter(_FAILED_START, version=deployment.version_id).exclude(ended_at=None)
    columns = rows.values_list("pk", "node", "node__peer_id", "reason", "ended_at", "desired")
    if not (starts := list(map(FailedStart._make, columns))):
        return []
    since = load_last_start_time(deployment)
    return [start for start in starts if start.ended_at >= since]


def explain_avoided_machines(deployment: Deployment, *, is_pinned: bool) -> dict[str, Reason]:
    """Return why machines get no bid request for a job, by their peer ids."""
    follows_array = deployment.is_array_task and not is_pinned
    causes = dict(_map_machines_failing_array(deployment.series)) if follows_array else {}
    since = timezone.now() - AVOIDANCE
    for start in list_failed_starts(deployment) if deployment.attempt else ():
        if start.desired == Desired.RETIRE and start.ended_at >= since:
            causes[start.peer_id] = start.cause
    return {
        peer_id: Reason("failed_start", f"it could not start this work ({describe_cause(cause)})")
        for peer_id, cause in causes.items()
    }


@read_once
def _map_machines_failing_array(series: str) -> dict[str, str]:
    """Return the cause for each machine that has lately started no task of an array, while others have."""
    since = timezone.now() - AVOIDANCE
    # Without the series in the query, it reads the few recent failures instead of all tasks of a long array.
    recent = Allocation.objects.filter(_FAILED_START, created_at__gte=since).order_by()
    failures = recent.values_list("deployment__series", "node__peer_id", "reason").distinct()
    causes = {peer_id: cause for other_series, peer_id, cause in failures if other_series == series}
    if not causes:
        return {}
    started = Allocation.objects.filter(deployment__series=series).exclude(started_at=None).order_by()
    working = set(started.exclude(ended_at__lt=since).values_list("node__peer_id", flat=True).distinct())
    return {peer_id: cause for peer_id, cause in causes.items() if working and peer_id not in working}


def find_array_pins(task: Deployment, name: str) -> object:
    """Return the package versions of a task's earlier try, or else of another task, so that results can be compared."""
    started = Allocation.objects.filter(deployment__series=task.series, name=name, pins__isnull=False)
    pins = started.order_by().values_list("pins", flat=True)
    # Only a repeated task is searched by its name, which takes longer the more tasks have run.
    is_repeated = ArrayTask.objects.filter(deployment=task, tries__gt=1).exists()
    return next(chain(pins.filter(deployment__name=task.name)[:1] if is_repeated else (), pins[:1]), None)


def list_node_frameworks(
    deployment: Deployment, ensemble: Ensemble, node: str
) -> tuple[Sequence[Framework], ...]:
    """Return the frameworks of each allocation of an ensemble node that has GPUs and fixed versions."""
    specs = (ensemble.allocations[name] for name in ensemble.nodes[node].allocations)
    return tuple(filter(None, (_find_frameworks(deployment, spec) for spec in specs if spec.resources.gpus)))


def _find_frameworks(deployment: Deployment, spec: AllocationSpec) -> Sequence[Framework]:
    workload = spec.workload
    if workload.python is None or is_gpu_check_off(parse_variables(workload.environment)):
        return ()
    locked: Sequence[Framework] | None = None
    pinned: Sequence[Framework] = ()
    if mount := find_project_mount(workload):
        folder = posixpath.relpath(workload.python.project or workload.working_directory or "/", mount.path)
        with suppress(Refusal):  # the start says that the upload is missing
            locked, pinned = _read_project(deployment.owner, mount.bundle, folder, workload.python)
    if locked is not None:
        return locked
    pins = _find_kept_pins(deployment, spec)
    return tuple(find_kept_frameworks(pins.versions)) if pins else pinned


@lru_cache(maxsize=64)
def _read_project(
    owner: Identity, bundle: str, folder: str, python: PythonEnvironment
) -> tuple[Sequence[Framework] | None, Sequence[Framework]]:
    """Return the locked and the pinned frameworks. An upload never changes, and each bidding round asks again."""

    def read_text(name: str) -> str:
        return read_uploaded_text(owner, bundle, posixpath.join(folder, name), LOCK_MAX_BYTES)

    if (locked := find_locked_frameworks(python, read_text)) is not None:
        return tuple(locked), ()
    return None, tuple(find_pinned_frameworks(python, read_text))


def _find_kept_pins(deployment: Deployment, spec: AllocationSpec) -> Pins | None:
    """Return the versions that the next instance gets. After a change of the project, they may no longer hold."""
    if deployment.is_array_task:
        return load_pins(find_array_pins(deployment, spec.name))
    if not deployment.attempt:
        return None
    started = deployment.instances.filter(name=spec.name, pins__isnull=False).order_by("-round")
    for version_id, pins in started.values_list("version", "pins")[:1]:
        earlier = load_version_ensemble(version_id).allocations[spec.name].workload
        if (earlier.python, earlier.files) == (spec.workload.python, spec.workload.files):
            return load_pins(pins)
    return None
