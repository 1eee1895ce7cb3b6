"""The limits of containers that some engines cannot apply, and what a workload may then do.

The kernels of some storage appliances have no CPU quota, Raspberry Pi OS starts without the memory controller, and an
engine without root has only the controllers that its user was given. Containers run there without these limits.
"""

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from workers.docker.rules.documents import NewContainer, omit_fields


@dataclass(frozen=True, slots=True)
class ContainerLimit:
    """A limit: what it limits, its options in HostConfig, and how engines and runtimes say that it is missing."""

    what: str
    options: tuple[str, ...]
    missing: re.Pattern[str]
    note: str


def _compile_patterns(*patterns: str) -> re.Pattern[str]:
    return re.compile("|".join(patterns), re.IGNORECASE)


# By the member of the engine's description (/info) that is false without the limit.
LIMITS: Final[Mapping[str, ContainerLimit]] = {
    "CpuCfsQuota": ContainerLimit(
        "CPU",
        ("NanoCpus",),
        _compile_patterns(
            r"nanocpus can not be set", r"not support cpu cfs", r"cpu\.(?:max|cfs_quota_us)\S*: no such"
        ),
        "it may use more cores than it was granted",
    ),
    "CPUShares": ContainerLimit(
        "the shares of busy cores",
        ("CpuShares",),
        _compile_patterns(
            r"not support cpu shares", r"cpu\.(?:weight|shares)\S*: no such", r"controller `?cpu`? is not"
        ),
        "busy cores are not shared by what was granted",
    ),
    "MemoryLimit": ContainerLimit(
        "memory",
        ("Memory", "MemorySwap", "MemoryReservation"),
        _compile_patterns(r"not support memory", r"memory\.\S*: no such", r"controller `?memory`? is not"),
        "it may use more memory than it was granted",
    ),
    "PidsLimit": ContainerLimit(
        "the number of processes",
        ("PidsLimit",),
        _compile_patterns(r"not support pids", r"pids\.\S*: no such", r"controller `?pids`? is not"),
        "it may start any number of processes",
    ),
    # An engine that itself has limits without the right to raise them, as in some virtual servers.
    "Ulimits": ContainerLimit(
        "`ulimits`",
        ("Ulimits",),
        _compile_patterns(r"error setting rlimit"),
        "those of the engine hold, because it may not raise them",
    ),
}


def list_unsupported_limits(info: Mapping[str, object]) -> frozenset[str]:
    """Return the limits that an engine cannot apply, by its own description."""
    return frozenset(name for name in LIMITS if info.get(name) is False)


def parse_refused_limits(text: str) -> frozenset[str]:
    """Return the limits for whose lack an engine refuses a container, by its message."""
    return frozenset(name for name, limit in LIMITS.items() if limit.missing.search(text))


def drop_unsupported_limits(document: NewContainer, unsupported: Collection[str]) -> NewContainer:
    """Return the engine's document of a container without the limits that the engine cannot apply."""
    dropped = {option for name in unsupported for option in LIMITS[name].options}
    return document | {"HostConfig": omit_fields(document["HostConfig"], dropped)}


def describe_missing_limits(unsupported: Collection[str]) -> list[str]:
    """Return a sentence for each limit that a container goes without."""
    return [
        f"the container engine cannot limit {limit.what}: {limit.note}"
        for name, limit in LIMITS.items()
        if name in unsupported
    ]
