"""One step of the engine for a deployment of 1,000 allocations, on SQLite. The floor is the same with 100.

`step-at-rest` finds nothing to do. `step-one-changed` starts one allocation that has ended again. Both count the
processor time of `deployment_advance`, which reads the rows, decides, and writes.

    step                    100 allocations   1,000 allocations
    at rest                 5.8 ms            31 ms
    after one has changed   20 ms             79 ms
"""

import statistics
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from bench.result import Result

if TYPE_CHECKING:
    from deployments.models import Deployment

FEW, MANY = 100, 1_000
ROUNDS = 15
BAR = 15.0
SERVICE = {
    "type": "service",
    "executor": "process",
    "resources": {"cpu": {"cores": 0.01}, "ram": {"size": "8MiB"}, "disk": {"size": "1MiB"}},
    "execution": {"type": "process", "cmd": ["sleep", "600"]},
}


def run() -> list[Result]:
    """Measure both sizes; medians in milliseconds."""
    from dmsweb.setup.prepare import prepare

    prepare(lambda text: None)
    from node.wake import suppress_wakeups

    # No worker runs here: the bench writes what they would report.
    with suppress_wakeups():
        _onboard()
        # The small one comes first: the large one's lines in the ledger would slow it down, too.
        few, many = _measure(FEW), _measure(MANY)
    return [Result.at_most(BAR, name, many[name], few[name], "ms") for name in many]


def _measure(count: int) -> dict[str, float]:
    deployment = _running(count)
    changes = {"step-at-rest": lambda deployment: None, "step-one-changed": _end_one}
    return {
        name: statistics.median(_step_ms(deployment, change) for _ in range(ROUNDS))
        for name, change in changes.items()
    }


def _onboard() -> None:
    from node.models import Node, Onboarding

    Node.objects.update(executors={"process": {"available": True, "detail": "", "hint": ""}})
    Onboarding.objects.create(
        node=Node.objects.get(), cpu_centicores=3_200, ram_bytes=1 << 36, disk_bytes=1 << 36
    )


def _running(count: int) -> Deployment:
    from django.utils import timezone

    from capabilities.models import Identity
    from deployments.engine.advance import deployment_advance
    from deployments.rules.states import AllocationStatus, Status
    from deployments.submission.services import submit_deployment
    from node.models import Node

    names = [f"a{number}" for number in range(count)]
    tree = {"allocations": dict.fromkeys(names, SERVICE), "nodes": {"here": {"allocations": names}}}
    owner = Identity.objects.get(user__username="admin")
    deployment = submit_deployment(owner=owner, node=Node.objects.get(), ensemble=tree, now=timezone.now())
    deployment_advance(deployment.pk)
    deployment.allocations.update(status=AllocationStatus.RUNNING)
    if (status := deployment_advance(deployment.pk)) != Status.RUNNING:
        deployment.refresh_from_db()
        raise RuntimeError(f"{count} allocations are {status}: {deployment.reason}")
    return deployment


def _end_one(deployment: Deployment) -> None:
    """End an allocation, and wish its next attempt."""
    from deployments.allocations.rules.assignments import ExecutionEnd
    from deployments.allocations.services.reports import record_allocation_end
    from deployments.rules.failures import Cause
    from deployments.rules.states import AllocationStatus, Desired

    row = deployment.allocations.filter(status=AllocationStatus.RUNNING).earliest("pk")
    rows = deployment.allocations.filter(pk=row.pk)
    rows.update(desired=Desired.STOP)
    record_allocation_end(rows.get(), ExecutionEnd(Cause.STOPPED))
    rows.update(desired=Desired.RUN, desired_attempt=row.attempt + 1)


def _step_ms(deployment: Deployment, change: Callable[[Deployment], None]) -> float:
    from deployments.engine.advance import deployment_advance
    from deployments.rules.states import ALLOCATION_TERMINAL

    change(deployment)
    begun = time.process_time()
    deployment_advance(deployment.pk)
    took_s = time.process_time() - begun
    if deployment.allocations.filter(status__in=ALLOCATION_TERMINAL).exists():
        raise RuntimeError("the step has not started the allocation again")
    return took_s * 1000
