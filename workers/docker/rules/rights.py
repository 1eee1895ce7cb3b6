"""The rights of a container on its machine: the set that it begins with, and what the node's owner has allowed.

`deployments.rules.container_rights` describes the default set and the tight one.
"""

from collections.abc import Collection
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.options import HOST
from deployments.rules.confinement import SAFE_SECURITY, USUAL_CAPABILITIES
from deployments.rules.container_rights import DROPPED_CAPABILITIES
from node.allowances.rules import DEVICES, build_device_allowance, has_allowance
from workers.docker.rules.documents import HostConfig, merge_fields

ALL: Final = "ALL"
NO_NEW: Final = "no-new-privileges"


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
