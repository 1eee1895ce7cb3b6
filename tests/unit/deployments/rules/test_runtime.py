"""After which time an ensemble has ended, as far as its `max_runtime` says."""

from typing import Any

import pytest

from deployments.rules.demand import compute_max_duration_s, compute_runtime_limits
from tests.support.deployments import factories


def task(runtime: str = "", **more: Any) -> dict[str, Any]:
    return factories.make_allocation(**({"max_runtime": runtime} if runtime else {}), **more)


@pytest.mark.parametrize(
    ("allocations", "root", "seconds"),
    [
        ({"a": task(), "b": task("1m")}, {}, None),
        ({"a": task(), "b": task("1m")}, {"max_runtime": "5m"}, 300),
        ({"a": task("2m"), "b": task("1m")}, {"max_runtime": "5m"}, 120),
        ({"a": task("2m", retry=2), "b": task("1m")}, {}, 360),
        # Dependents begin with it, or at its end. Only then is everything running.
        ({"a": task("2m"), "b": task("1m", depends_on=["a"])}, {}, 120),
        ({"a": task("2m", ready_when="completed"), "b": task("1m", depends_on=["a"])}, {}, 180),
        ({"a": task("2m", ready_when="completed"), "b": task(depends_on=["a"])}, {"max_runtime": "5m"}, 420),
        ({"a": task(ready_when="completed"), "b": task(depends_on=["a"])}, {"max_runtime": "5m"}, None),
        # Its failure would start it again.
        ({"a": task("2m", failure_recovery="one_for_one")}, {}, None),
    ],
)
def test_maximum_duration_is_computed_from_the_max_runtimes(
    allocations: dict[str, Any], root: dict[str, Any], seconds: float | None
) -> None:
    ensemble, _ = factories.parse_or_refuse(factories.make_ensemble(allocations, **root))
    assert compute_max_duration_s(ensemble) == seconds


def test_supervised_allocations_have_no_computed_runtime_limit() -> None:
    groups = {"supervisor": {"strategy": "OneForOne", "allocations": ["a"]}}
    ensemble, _ = factories.parse_or_refuse(factories.make_ensemble({"a": task("2m")}, **groups))
    assert compute_runtime_limits(ensemble) == {}
