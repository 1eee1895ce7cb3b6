"""The rights of a container on its machine: the set that it begins with, and what the node's owner has allowed.

`deployments.lifecycle.rights.rules` describes the default set and the tight one.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.lifecycle.rights.rules import DROPPED_CAPABILITIES
from deployments.rules.confinement import SAFE_SECURITY, USUAL_CAPABILITIES
from deployments.spec.ensemble.workload.model import Workload
from deployments.spec.ensemble.workload.options import HOST
from node.allowance.rules import DEVICES, build_device_allowance, has_allowance
from workers.executors.docker.rules.documents import HostConfig, merged

ALL: Final = "ALL"
NO_NEW: Final = "no-new-privileges"


def rights(workload: Workload, allowances: Collection[str], *, default: bool = False) -> HostConfig:
    """Return the members of HostConfig about rights. Nothing here goes beyond `allowances`.

    The container begins with the tight set, or with Docker's `default` one. `rules.container.refuse_unconfined` has
    already refused a workload that asks for more.
    """
    found = _capabilities(workload, allowances, default) | {
        "SecurityOpt": _security(workload, allowances, default)
    }
    if workload.privileged and "privileged" in allowances:
        found["Privileged"] = True
        if not default:
            found |= {"SecurityOpt": [], "CapDrop": []}
    found |= _devices(
        [text for text in workload.devices if has_allowance(allowances, build_device_allowance(text))]
    )
    if DEVICES in allowances and (rules := list(workload.device_cgroup_rules)):
        found["DeviceCgroupRules"] = rules
    if workload.sysctls and "security_options" in allowances:
        found["Sysctls"] = dict(workload.sysctls)
    if workload.oom_score_adj and "security_options" in allowances:
        found["OomScoreAdj"] = workload.oom_score_adj
    elif workload.oom_score_adj > 0:
        found["OomScoreAdj"] = max(workload.oom_score_adj, NUMBERS.workload_oom_score)
    if "host_namespaces" in allowances:
        namespaces = {
            "PidMode": workload.pid,
            "IpcMode": workload.ipc,
            "UsernsMode": workload.userns_mode,
            "UTSMode": workload.uts,
            "CgroupnsMode": workload.cgroup,
        }
        found = merged(found, {option: HOST for option, asked in namespaces.items() if asked == HOST})
    return found


def _capabilities(workload: Workload, allowances: Collection[str], default: bool) -> HostConfig:
    added = [name.upper().removeprefix("CAP_") for name in workload.cap_add]
    if "kernel_capabilities" not in allowances:
        added = [name for name in added if name in USUAL_CAPABILITIES]
    dropped = [name.upper().removeprefix("CAP_") for name in workload.cap_drop]
    # A container that may have all of them gets those in DROPPED, too.
    dropped = list(dict.fromkeys([*(() if default or ALL in added else DROPPED_CAPABILITIES), *dropped]))
    return {"CapDrop": dropped, "CapAdd": added} if added else {"CapDrop": dropped}


def _security(workload: Workload, allowances: Collection[str], default: bool) -> list[str]:
    asked = list(workload.security_opt)
    if "security_options" not in allowances:
        asked = [NO_NEW] if SAFE_SECURITY.intersection(asked) else []
    return asked if default or any(text.startswith(NO_NEW) for text in asked) else [NO_NEW, *asked]


def _devices(asked: list[str]) -> HostConfig:
    """Return the devices in the engine's form: nodes below /dev, and devices by the name that a vendor gives them."""
    paths = [text for text in asked if text.startswith("/")]
    named = [text for text in asked if not text.startswith("/")]
    found: HostConfig = {"Devices": [_device(text) for text in paths]} if paths else {}
    if named:
        found["DeviceRequests"] = [{"Driver": "cdi", "DeviceIDs": named}]
    return found


def _device(text: str) -> dict[str, str]:
    source, *rest = text.split(":")
    inside = rest.pop(0) if rest and rest[0].startswith("/") else source
    return {
        "PathOnHost": source,
        "PathInContainer": inside,
        "CgroupPermissions": rest[0] if rest else "rwm",
    }
