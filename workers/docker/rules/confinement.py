"""The confinement of a container: its rights, its SELinux labels, and the limits that some engines cannot apply.

`deployments.rules.container_rights` describes the default set of rights and the tight one.

The kernels of some storage appliances have no CPU quota, Raspberry Pi OS starts without the memory controller, and an
engine without root has only the controllers that its user was given. Containers run there without these limits.

Docker and Podman relabel an entry of `Binds` that has the option `z`, and never a bind in `Mounts`. The private label
`Z` would lock out the replicas and hooks that use the same volume.
"""

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.options import HOST
from deployments.rules.confinement import SAFE_SECURITY, USUAL_CAPABILITIES
from deployments.rules.container_rights import DROPPED_CAPABILITIES
from node.allowances.rules import DEVICES, build_device_allowance, has_allowance
from workers.docker.rules.documents import HostConfig, NewContainer, merge_fields, omit_fields

ALL: Final = "ALL"
NO_NEW: Final = "no-new-privileges"

# For the node's own helpers. They reach into any volume, container or socket of the node, and must change no label.
UNCONFINED: Final = "label=disable"


def build_privilege_options(
    workload: Workload, allowances: Collection[str], *, default: bool = False
) -> HostConfig:
    """Return the members of HostConfig about rights. Nothing here goes beyond `allowances`.

    The container begins with the tight set, or with Docker's `default` one. `rules.container.require_confinement` has
    already refused a workload that asks for more.
    """
    config = _build_capability_options(workload, allowances, default) | {
        "SecurityOpt": _build_security_options(workload, allowances, default)
    }
    if workload.privileged and "privileged" in allowances:
        config["Privileged"] = True
        if not default:
            config |= {"SecurityOpt": [], "CapDrop": []}
    config |= _build_device_options(
        [text for text in workload.devices if has_allowance(allowances, build_device_allowance(text))]
    )
    if DEVICES in allowances and (rules := list(workload.device_cgroup_rules)):
        config["DeviceCgroupRules"] = rules
    if workload.sysctls and "security_options" in allowances:
        config["Sysctls"] = dict(workload.sysctls)
    if workload.oom_score_adj and "security_options" in allowances:
        config["OomScoreAdj"] = workload.oom_score_adj
    elif workload.oom_score_adj > 0:
        config["OomScoreAdj"] = max(workload.oom_score_adj, NUMBERS.workload_oom_score)
    if "host_namespaces" in allowances:
        namespaces = {
            "PidMode": workload.pid,
            "IpcMode": workload.ipc,
            "UsernsMode": workload.userns_mode,
            "UTSMode": workload.uts,
            "CgroupnsMode": workload.cgroup,
        }
        config = merge_fields(
            config, {option: HOST for option, requested in namespaces.items() if requested == HOST}
        )
    return config


def _build_capability_options(workload: Workload, allowances: Collection[str], default: bool) -> HostConfig:
    added = [name.upper().removeprefix("CAP_") for name in workload.cap_add]
    if "kernel_capabilities" not in allowances:
        added = [name for name in added if name in USUAL_CAPABILITIES]
    dropped = [name.upper().removeprefix("CAP_") for name in workload.cap_drop]
    # A container that may have all of them gets those in DROPPED, too.
    dropped = list(dict.fromkeys([*(() if default or ALL in added else DROPPED_CAPABILITIES), *dropped]))
    return {"CapDrop": dropped, "CapAdd": added} if added else {"CapDrop": dropped}


def _build_security_options(workload: Workload, allowances: Collection[str], default: bool) -> list[str]:
    requested = list(workload.security_opt)
    if "security_options" not in allowances:
        requested = [NO_NEW] if SAFE_SECURITY.intersection(requested) else []
    return (
        requested if default or any(text.startswith(NO_NEW) for text in requested) else [NO_NEW, *requested]
    )


def _build_device_options(requested: list[str]) -> HostConfig:
    """Return the devices in the engine's form: nodes below /dev, and devices by the name that a vendor gives them."""
    paths = [text for text in requested if text.startswith("/")]
    named = [text for text in requested if not text.startswith("/")]
    config: HostConfig = {"Devices": [_parse_device(text) for text in paths]} if paths else {}
    if named:
        config["DeviceRequests"] = [{"Driver": "cdi", "DeviceIDs": named}]
    return config


def _parse_device(text: str) -> dict[str, str]:
    source, *rest = text.split(":")
    inside = rest.pop(0) if rest and rest[0].startswith("/") else source
    return {
        "PathOnHost": source,
        "PathInContainer": inside,
        "CgroupPermissions": rest[0] if rest else "rwm",
    }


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


def relabel_binds(config: HostConfig, sources: Collection[str]) -> HostConfig:
    """Return the configuration in which the binds of these paths get the label that all containers share."""
    mounts, binds = [], list(config.get("Binds", ()))
    for index, mount in enumerate(config.get("Mounts", ())):
        source, target = mount.get("Source", ""), mount["Target"]
        # `Binds` cannot quote a colon.
        if mount["Type"] != "bind" or source not in sources or ":" in source:
            mounts.append(mount)
        elif ":" in target:
            mounts.append(mount)
            binds.append(f"{source}:/dev/.relabel-{index}:ro,z")
        else:
            binds.append(f"{source}:{target}:{'ro' if mount.get('ReadOnly') else 'rw'},z")
    return config | {"Mounts": mounts, "Binds": binds}
