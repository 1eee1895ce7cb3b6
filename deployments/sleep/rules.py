"""When a deployment counts as idle, when it then sleeps, and what the site adds to a version that may sleep."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import Enum, auto
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import Statement
from deployments.ensemble.model import AllocationSpec, AllocationType, Ensemble
from deployments.statements.submission import PublicPortDoesNotWake, SleepDefaultApplied

# The owner is told when this part of the time is left before the first sleep.
NOTICE_FRACTION: Final = 0.2
# The site does not see who uses a public port. So there all counts but the bytes of a health check and of ARP.
QUIET_BYTES_PER_S: Final = 20
CHECK_BYTES: Final = 4_000


@dataclass(frozen=True, slots=True)
class InstanceActivity:
    """The means of an instance over its last samples. `gpu_percents` has None for a load that is not known."""

    cpu_percent: float
    bytes_per_s: float = 0.0
    gpu_percents: Sequence[float | None] = ()


def is_busy(spec: AllocationSpec, activity: InstanceActivity | None, *, cores: float, public: bool) -> bool:
    """Say whether an instance computes or moves data. One without figures may, and a task does until its end."""
    if activity is None or spec.type == AllocationType.TASK:
        return True
    check = spec.healthcheck if spec.healthcheck and spec.healthcheck.type in ("http", "tcp") else None
    checks = CHECK_BYTES / (check.interval_ns / 1e9 or NUMBERS.health_interval_s) if check else 0.0
    return (
        activity.cpu_percent >= min(NUMBERS.sleep_cpu_percent, 50 * cores)
        or activity.bytes_per_s > (QUIET_BYTES_PER_S + checks if public else NUMBERS.sleep_traffic_bytes)
        or (bool(spec.resources.gpus) and not activity.gpu_percents)
        or any(percent is None or percent >= NUMBERS.gpu_idle_percent for percent in activity.gpu_percents)
    )


class SleepAction(Enum):
    """The next step for a deployment that may sleep."""

    NOTHING = auto()
    TELL = auto()
    SLEEP = auto()


def is_sleep_near(after_s: float, used_at: datetime, now: datetime) -> bool:
    """Say whether a deployment has been idle for so long that its owner has to know of the sleep."""
    return now - used_at >= timedelta(seconds=after_s * (1 - NOTICE_FRACTION))


def choose_sleep_action(
    after_s: float, used_at: datetime, warned_at: datetime | None, now: datetime
) -> SleepAction:
    """Return what to do. Nothing sleeps before its owner has had the time of one notice."""
    if warned_at is None:
        return SleepAction.TELL if is_sleep_near(after_s, used_at, now) else SleepAction.NOTHING
    after = timedelta(seconds=after_s)
    return (
        SleepAction.SLEEP
        if now >= max(used_at + after, warned_at + after * NOTICE_FRACTION)
        else SleepAction.NOTHING
    )


def apply_sleep_defaults(
    ensemble: Ensemble, *, default_s: float, max_s: float
) -> tuple[Ensemble, list[Statement]]:
    """Return the ensemble with the site's idle times for GPUs, and notices. What may sleep keeps its containers."""
    notices: list[Statement] = []
    services = [spec for spec in ensemble.allocations.values() if spec.type == AllocationType.SERVICE]
    if any(spec.resources.gpus for spec in services) and not ensemble.sleep_obstacle:
        requested_s = default_s if ensemble.sleep_after_ns is None else ensemble.sleep_after_s
        after_s = min(filter(None, (requested_s, max_s)), default=0.0)
        if after_s != ensemble.sleep_after_s:
            ensemble = replace(ensemble, sleep_after_ns=int(after_s * 1e9))
            notices.append(SleepDefaultApplied(after_s, is_maximum=after_s != requested_s))
    if not ensemble.sleep_after_ns:
        return ensemble, notices
    if any(node.ports for node in ensemble.nodes.values()):
        notices.append(PublicPortDoesNotWake())
    kept = {
        spec.name: replace(spec, workload=replace(spec.workload, keep_container=True))
        for spec in services
        if spec.abilities.keeps_stopped_executions and spec.workload.keep_container is None
    }
    return replace(ensemble, allocations={**ensemble.allocations, **kept}), notices
