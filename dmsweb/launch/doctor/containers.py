"""The container engine: DOCKER_HOST, Docker's sockets, Podman's compatible socket, group membership."""

import grp
import json
import os
import platform
import pwd
import socket
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from capabilities.rules.full_disk import find_least_free_folder
from dmsweb.launch.check_result import CheckResult
from node.machines.rules.engines import DOCKER_SOCKET, EngineTraits, list_other_sockets
lazy from workers.docker.engine import Engine

COST = "no containers; commands run in the process sandbox only"
DEFAULT_SOCKET = DOCKER_SOCKET
TIMEOUT_S = 3.0


# Every allocation has these limits. The engine checks them before it looks for the image. As that does not exist, the
# request creates nothing, and its answer shows only whether the engine accepts the limits.
TRIAL = {
    "Image": "dms.local/no-such-image:0",
    "HostConfig": {"NanoCpus": 10_000_000, "Memory": 64 << 20, "MemorySwap": 64 << 20, "PidsLimit": 64},
}
LIMITS = {"MemoryLimit": "memory", "CpuCfsQuota": "CPU", "PidsLimit": "the number of processes"}
LIMITS_COST = "containers run, but may use more than they were granted; each one says so"
LIMITS_HINT = (
    "give the engine these control groups: for a rootless engine run `systemctl edit user@$(id -u).service` and set "
    "Delegate=cpu io memory pids; otherwise enable them in the kernel (cgroup_enable=memory, "
    "CONFIG_CFS_BANDWIDTH)"
)


def resolve_engine_socket() -> str:
    """Return the path of the socket that a node would use: that of DOCKER_HOST, or the first that accepts."""
    if address := os.environ.get("DOCKER_HOST"):
        parts = urlsplit(address)
        return parts.path if parts.scheme == "unix" else DEFAULT_SOCKET
    paths = (DEFAULT_SOCKET, *list_other_sockets(os.environ, os.getuid()))
    return next(filter(_accepts_connections, paths), DEFAULT_SOCKET)


def _accepts_connections(path: str) -> bool:
    with socket.socket(socket.AF_UNIX) as link:
        link.settimeout(TIMEOUT_S)
        try:
            link.connect(path)
        except OSError:
            return False
    return True


def read_traits() -> EngineTraits | None:
    """Return the traits of the engine; None if none answers on this machine."""
    if _is_remote():
        return None
    path = resolve_engine_socket()
    try:
        return EngineTraits.from_engine_info(query_engine(path, "/version"), query_engine(path, "/info"))
    except OSError:
        return None


def check_engine() -> CheckResult:
    """Say which container engine answers, and whether it supports the limits of an allocation."""
    address = os.environ.get("DOCKER_HOST")
    if address:
        return _check_docker_host(address)
    path = resolve_engine_socket()
    try:
        return _check_socket(path)
    except FileNotFoundError:
        hint = "install Docker Engine (Debian: apt-get install docker.io), or Podman and: systemctl start podman.socket"
        return CheckResult("docker", False, f"no {DEFAULT_SOCKET}", COST, hint)
    except PermissionError:
        return CheckResult(
            "docker", False, f"you have no access to {DEFAULT_SOCKET}", COST, _build_group_hint()
        )
    except OSError as error:
        return CheckResult(
            "docker", False, f"{path}: {_describe_os_error(error)}", COST, "start it: systemctl start docker"
        )


def find_engine_data_folder() -> Path | None:
    """Return the fullest folder in which the engine keeps images or containers; None if that is not on this machine."""
    try:
        info = query_engine(resolve_engine_socket(), "/info")
    except OSError:
        return None
    here = info.get("KernelVersion") == platform.release()
    return (
        find_least_free_folder(EngineTraits.from_engine_info({}, info).list_data_folders()) if here else None
    )


def check_engine_features() -> CheckResult | None:
    """Say what the engine cannot do; None if there is nothing, or no engine on this machine."""
    if _is_remote():
        return None
    try:
        limitations = EngineTraits.from_engine_info(
            query_engine(resolve_engine_socket(), "/version"), {}
        ).limitations.values()
    except OSError:
        return None
    if not limitations:
        return None
    cost = "the node declines work that needs `links` or `subpath`, and `apply --pull` is refused"
    return CheckResult(
        "engine",
        False,
        "; ".join(limitation.what for limitation in limitations),
        cost,
        "; ".join(limitation.hint for limitation in limitations),
    )


def _check_docker_host(address: str) -> CheckResult:
    parts = urlsplit(address)
    if parts.scheme == "unix":
        try:
            return _check_socket(parts.path)
        except OSError as error:
            return CheckResult(
                "docker",
                False,
                f"DOCKER_HOST={address}: {_describe_os_error(error)}",
                COST,
                "correct or unset DOCKER_HOST",
            )
    if parts.scheme in ("tcp", "http", "https") and parts.hostname:
        availability = Engine().check_availability()
        if not availability.available:
            return CheckResult(
                "docker", False, f"DOCKER_HOST={address}: {availability.detail}", COST, availability.hint
            )
        return CheckResult("docker", True, f"{availability.version} at {address}")
    return CheckResult(
        "docker",
        False,
        f"DOCKER_HOST={address} is not a valid address",
        COST,
        "give unix:///path or tcp://host:port",
    )


def _check_socket(path: str) -> CheckResult:
    return CheckResult("docker", True, _describe_engine(path))


def check_limits() -> CheckResult | None:
    """Say which limits of an allocation the engine cannot apply; None without an engine on this machine."""
    if _is_remote():
        return None
    try:
        refused = _describe_limit_problem(resolve_engine_socket())
    except OSError:
        return None
    if refused:
        return CheckResult("limits", False, f"the engine {refused}", LIMITS_COST, LIMITS_HINT)
    return CheckResult("limits", True, "CPU, memory and the number of processes")


def check_networks() -> CheckResult | None:
    """Say that the site reaches containers through the engine; None where it reaches their bridges itself."""
    if _is_remote():
        return None
    try:
        info, bridge = (
            query_engine(resolve_engine_socket(), "/info"),
            query_engine(resolve_engine_socket(), "/networks/bridge"),
        )
    except OSError:
        return None
    if EngineTraits.from_engine_info({}, info).rootless:
        reason = "the engine is rootless"
    elif info.get("KernelVersion", platform.release()) != platform.release():
        reason = "the engine runs in a virtual machine"
    elif _is_interface_missing((bridge.get("Options") or {}).get("com.docker.network.bridge.name")):
        reason = "the engine has a network namespace of its own"
    else:
        return None
    return CheckResult(
        "networks", True, f"{reason}, so health checks and Open go through its API, which is slower"
    )


def _is_remote() -> bool:
    return urlsplit(os.environ.get("DOCKER_HOST", "unix:")).scheme != "unix"


def _is_interface_missing(name: str | None) -> bool:
    return name is not None and name not in (link for _, link in socket.if_nameindex())


def _describe_engine(path: str) -> str:
    return f"{EngineTraits.from_engine_info(query_engine(path, '/version'), {}).title} at {path}"


def _describe_limit_problem(path: str) -> str:
    """Return why the engine cannot apply the limits of an allocation, or an empty text."""
    status, response = _send_request(path, "POST /containers/create", TRIAL)
    if status != HTTPStatus.NOT_FOUND:
        return f"refuses the limits of an allocation: {response.get('message') or status}"
    info = query_engine(path, "/info")
    unsupported = [name for field, name in LIMITS.items() if info.get(field) is False]
    return f"cannot limit {', '.join(unsupported)}" if unsupported else ""


def query_engine(path: str, target: str) -> dict[str, Any]:
    """GET a JSON document from an engine's socket; raise OSError if it does not answer."""
    return _send_request(path, f"GET {target}")[1]


def _send_request(path: str, target: str, document: Any = None) -> tuple[int, dict[str, Any]]:
    """Send a request to an engine; return the status and the JSON document of its answer."""
    body = b"" if document is None else json.dumps(document).encode()
    request = f"{target} HTTP/1.0\r\nHost: localhost\r\nContent-Type: application/json\r\n"
    with socket.socket(socket.AF_UNIX) as link:
        link.settimeout(TIMEOUT_S)
        link.connect(path)
        link.sendall(f"{request}Content-Length: {len(body)}\r\n\r\n".encode() + body)
        content = b""
        while chunk := link.recv(65536):
            content += chunk
    head, _, text = content.partition(b"\r\n\r\n")
    try:
        status, response = int(head.split()[1]), json.loads(text)
    except ValueError, IndexError:
        raise OSError("the program behind the socket is not a container engine") from None
    return status, response if isinstance(response, dict) else {}


def _build_group_hint() -> str:
    person = pwd.getpwuid(os.getuid()).pw_name
    try:
        group = grp.getgrgid(Path(DEFAULT_SOCKET).stat().st_gid)
    except KeyError, OSError:
        return "ask the owner of the socket for access"
    if person in group.gr_mem and group.gr_gid not in os.getgroups():
        return (
            f"you joined the group {group.gr_name} after logging in: log in again, or newgrp {group.gr_name}"
        )
    return f"sudo usermod -aG {group.gr_name} {person}, then log in again"


def _describe_os_error(error: OSError) -> str:
    return (error.strerror or str(error)).lower()
