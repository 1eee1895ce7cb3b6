"""GPUs that an allocation holds and does not use, and what follows: a notice, and later the owner's rule."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum

from deployments.allocations.rules.usage import GpuPortion


class IdleGpuAction(StrEnum):
    """The next step for an allocation with an idle GPU."""

    NOTHING = "nothing"
    WARN = "warn"
    IN_USE = "in_use"
    END = "end"


@dataclass(frozen=True, slots=True)
class IdleGpuNotice:
    """The newest notice about idle GPUs. `end_after_h` is the rule that it named, 0 for none."""

    at: datetime
    in_use: bool = False
    end_after_h: float = 0.0


@dataclass(frozen=True, slots=True)
class GpuIdleness:
    """Since when all GPUs are idle, None if one is in use; and whether one was in use at all lately."""

    since: datetime | None = None
    used: bool = False


def measure_gpu_idleness(
    samples: Iterable[tuple[datetime, Sequence[GpuPortion]]], *, below_percent: float, gap_s: float
) -> GpuIdleness:
    """Return what samples say, oldest first. A GPU whose load is unknown counts as used, and so does a long gap."""
    since: datetime | None = None
    before: datetime | None = None
    used = False
    for at, gpus in samples:
        loads = [gpu.get("busy_percent") for gpu in gpus]
        if not loads or any(load is None or load >= below_percent for load in loads):
            since, used = None, True
        elif since is None or (before and at - before > timedelta(seconds=gap_s)):
            since = at
        before = at
    return GpuIdleness(since, used)


def choose_idle_action(
    idleness: GpuIdleness,
    last_notice: IdleGpuNotice | None,
    now: datetime,
    *,
    idle_s: float,
    end_after_h: float,
) -> IdleGpuAction:
    """Return what to do. Nobody is ended without a notice that named the same rule, in time."""
    warned = last_notice is not None and not last_notice.in_use
    if idleness.since is None or now - idleness.since < timedelta(seconds=idle_s):
        return IdleGpuAction.IN_USE if warned and idleness.used else IdleGpuAction.NOTHING
    if last_notice is None or last_notice.in_use or last_notice.end_after_h != end_after_h:
        return IdleGpuAction.WARN
    over = end_after_h and now >= last_notice.at + timedelta(hours=end_after_h)
    return IdleGpuAction.END if over else IdleGpuAction.NOTHING
