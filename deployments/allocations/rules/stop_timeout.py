"""The time between the stop signal of an allocation and its kill."""

from capabilities.config.numbers import NUMBERS
from deployments.ensemble.model import AllocationSpec, AllocationType
from deployments.ensemble.workload.model import GRACE_MAX_S


def resolve_stop_timeout_s(spec: AllocationSpec) -> float:
    """Return the declared stop timeout, or else the default, which is longer for a job with results."""
    if spec.workload.stop_grace_period is not None:
        return min(spec.workload.stop_grace_period / 1e9, GRACE_MAX_S)
    if spec.type == AllocationType.TASK and spec.results and not spec.workload.is_from_compose_file:
        return NUMBERS.job_stop_grace_s
    return NUMBERS.allocation_stop_grace_s
