"""Says how a job continues after a limit has ended it, in the terms in which its owner has submitted it."""

import math
from dataclasses import dataclass
from typing import Final

from capabilities.rules.product import DMS

# `run`, the Python API and the form give their only allocation this name, so nobody has written a path to it.
SINGLE_TASK: Final = "here.main"
MIB: Final = 1 << 20
RAM, DISK, TIME = "--ram", "--disk", "--max-runtime"
_RESOURCE_NAMES: Final = {RAM: "memory", DISK: "disk", TIME: "time"}
# `run` has no time limit of its own.
_RUN_OPTIONS: Final = frozenset({RAM, DISK})


@dataclass(frozen=True, slots=True)
class Series:
    """The array or the schedule of which a deployment is one run. Both ids are empty for other deployments."""

    array_id: str = ""
    schedule_id: str = ""


NO_SERIES: Final = Series()


def suggest_size(limit_bytes: int, max_bytes: float = math.inf) -> str:
    """Return twice a limit as the value of an option, but at most `max_bytes`. Empty if that is no increase."""
    mebibytes = math.ceil(2 * limit_bytes / MIB)
    if mebibytes >= 1024:
        mebibytes = math.ceil(mebibytes / 1024) * 1024
    mebibytes = int(min(mebibytes, max_bytes / MIB))
    if mebibytes * MIB <= limit_bytes:
        return ""
    return f"{mebibytes}MiB" if mebibytes % 1024 else f"{mebibytes // 1024}GiB"


def suggest_duration(limit_s: float) -> str:
    """Return twice a limit as the value of an option."""
    for unit_s, unit in ((3_600, "h"), (60, "m")):
        if 2 * limit_s >= unit_s:
            return f"{math.ceil(2 * limit_s / unit_s)}{unit}"
    return f"{math.ceil(2 * limit_s)}s"


def format_start_command(deployment_id: str, series: Series) -> str:
    """Return the command that continues a job with the limits that it has."""
    if series.array_id:
        return f"{DMS} deployments array retry {series.array_id[:8]}"
    if series.schedule_id:
        return f"{DMS} schedules run {series.schedule_id[:8]}"
    return f"{DMS} start {deployment_id[:8]}"


def describe_raising(option: str, value: str, deployment_id: str, series: Series) -> str:
    """Return how a job with one allocation continues with a higher limit."""
    more = f"more {_RESOURCE_NAMES[option]}"
    if series.schedule_id:
        return f"submit its schedule again with {more}: {option} {value}"
    command = f"{DMS} deployments resize {deployment_id[:8]}"
    if series.array_id:
        command = format_start_command(deployment_id, series)
    hint = f"continue with {more}: {command} {option} {value}"
    return f"{hint}; for new jobs, `run` has {option}, too" if option in _RUN_OPTIONS else hint
