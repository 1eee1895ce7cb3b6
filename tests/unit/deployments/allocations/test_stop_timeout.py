"""A job with results has longer to stop than other allocations, unless it declares a timeout."""

from typing import Any

import pytest

from deployments.allocations.rules.assignments import resolve_stop_timeout_s
from deployments.ensemble.model import AllocationSpec, AllocationType
from deployments.ensemble.workload.model import Workload


@pytest.mark.parametrize(
    ("kind", "results", "params", "expected"),
    [
        (AllocationType.TASK, ("out",), {}, 60),
        (AllocationType.TASK, ("out",), {"stop_grace_period": 0}, 0),
        (AllocationType.TASK, ("out",), {"stop_grace_period": 90 * 10**9}, 90),
        (AllocationType.TASK, ("out",), {"init": False, "keep_container": True}, 10),
        (AllocationType.TASK, (), {}, 10),
        (AllocationType.SERVICE, ("out",), {}, 10),
    ],
)
def test_stop_timeout_is_the_declared_one_or_longer_for_jobs_with_results(
    kind: AllocationType, results: tuple[str, ...], params: dict[str, Any], expected: float
) -> None:
    spec = AllocationSpec(
        name="main", type=kind, executor="docker", results=results, workload=Workload(**params)
    )
    assert resolve_stop_timeout_s(spec) == expected
