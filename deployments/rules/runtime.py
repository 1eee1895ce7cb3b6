"""How long an ensemble holds its resources at most, by the `max_runtime` of the ensemble and of its allocations."""

import math

from deployments.ensemble.graph import compute_start_levels
from deployments.ensemble.model import COMPLETED, AllocationType, Ensemble


def compute_runtime_limits(ensemble: Ensemble) -> dict[str, float]:
    """Return the seconds after which each allocation has ended for good; those that may run for longer are left out.

    Where a failure can restart allocations, the `max_runtime` of one does not say when it ends.
    """
    specs = ensemble.allocations.values()
    if ensemble.supervisor is not None or any(spec.failure_recovery != "stay_down" for spec in specs):
        return {}
    return {
        spec.name: spec.max_runtime_s * (1 + (spec.retry if spec.type == AllocationType.TASK else 0))
        for spec in specs
        if spec.max_runtime_s
    }


def compute_max_duration_s(ensemble: Ensemble) -> float | None:
    """Return the seconds after which all allocations have ended; None if nobody knows."""
    limits, depth = compute_runtime_limits(ensemble), compute_start_levels(ensemble)
    starts: dict[str, float] = {}
    ends: dict[str, float] = {}
    for name in sorted(ensemble.allocations, key=depth.__getitem__):
        spec = ensemble.allocations[name]
        starts[name] = max(
            (
                (ends if ensemble.allocations[other].ready_when == COMPLETED else starts)[other]
                for other in spec.depends_on
            ),
            default=0.0,
        )
        ends[name] = starts[name] + limits.get(name, math.inf)
    # The ensemble's own limit counts from Running, and so after the tasks for whose end others wait.
    running = max(starts.values(), default=0.0)
    ensemble_end = running + ensemble.max_runtime_s if ensemble.max_runtime_s else math.inf
    latest = min(ensemble_end, max(ends.values(), default=math.inf))
    return None if math.isinf(latest) else latest
