"""The locked and kept versions of a job, from which the site knows its frameworks before it places the job.

The orchestrator has to compare them with the cards in each bid, because a provider gets the files only after its
commit.
"""

import posixpath
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import chain
from typing import Final

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.variables import parse_variables
from deployments.code.uploads import find_project_mount, read_uploaded_text
from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.ensemble.workload.python import PythonEnvironment
from deployments.models import Allocation, ArrayTask, Deployment
from deployments.rules.pins import load_pins
from deployments.scripts.frameworks import Framework, is_gpu_check_off
from deployments.scripts.locked_frameworks import (
    find_kept_frameworks,
    find_locked_frameworks,
    find_pinned_frameworks,
)
from deployments.scripts.pins import Pins
from deployments.versions.selectors import load_version_ensemble

LOCK_MAX_BYTES: Final = 16 << 20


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
