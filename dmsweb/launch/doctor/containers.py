"""The container engine: DOCKER_HOST, Docker's sockets, Podman's compatible socket, group membership."""

from __future__ import annotations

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
from dmsweb.launch.doctor.check import Check
from node.machine.rules.engines import DOCKER_SOCKET, EngineTraits, list_other_sockets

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


def engine_socket() -> str:
    """Return the path of the socket that a node would use: that of DOCKER_HOST, or the first that accepts."""
    if address := os.environ.get("DOCKER_HOST"):
        named = urlsplit(address)
        return named.path if named.scheme == "unix" else DEFAULT_SOCKET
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
    path = engine_socket()
    try:
        return EngineTraits.from_engine_info(ask(path, "/version"), ask(path, "/info"))
    except OSError:
        return None


def engine() -> Check:
    """Say which container engine answers, and whether it supports the limits of an allocation."""
    named = os.environ.get("DOCKER_HOST")
    if named:
        return _named(named)
    path = engine_socket()
    try:
        return _answers(path)
    except FileNotFoundError:
        hint = "install Docker Engine (Debian: apt-get install docker.io), or Podman and: systemctl start podman.socket"
        return Check("docker", False, f"no {DEFAULT_SOCKET}", COST, hint)
    except PermissionError:
        return Check("docker", False, f"you have no access to {DEFAULT_SOCKET}", COST, _group_hint())
    except OSError as error:
        return Check("docker", False, f"{path}: {_why(error)}", COST, "start it: systemctl start docker")


def engine_folder() -> Path | None:
    """Return the fullest folder in which the engine keeps images or containers; None if that is not on this machine."""
    try:
        facts = ask(engine_socket(), "/info")
    except OSError:
        return None
    here = facts.get("KernelVersion") == platform.release()
    return (
        find_least_free_folder(EngineTraits.from_engine_info({}, facts).list_data_folders()) if here else None
    )


def abilities() -> Check | None:
    """Say what the engine cannot do; None if there is nothing, or no engine on this machine."""
    if _is_remote():
        return None
    try:
        lacks = EngineTraits.from_engine_info(ask(engine_socket(), "/version"), {}).limitations.values()
    except OSError:
        return None
    if not lacks:
        return None
    cost = "the node declines work that needs `links` or `subpath`, and `apply --pull` is refused"
    return Check(
        "engine", False, "; ".join(one.what for one in lacks), cost, "; ".join(one.hint for one in lacks)
    )


def _named(address: str) -> Check:
    parts = urlsplit(address)
    if parts.scheme == "unix":
        try:
            return _answers(parts.path)
        except OSError as error:
            return Check(
                "docker", False, f"DOCKER_HOST={address}: {_why(error)}", COST, "correct or unset DOCKER_HOST"
            )
    if parts.scheme in ("tcp", "http", "https") and parts.hostname:
        # Imported here because this client, which supports TLS, takes a moment to load.
        from workers.executors.docker.engine import Engine

        found = Engine().check_availability()
        if not found.available:
            return Check("docker", False, f"DOCKER_HOST={address}: {found.detail}", COST, found.hint)
        return Check("docker", True, f"{found.version} at {address}")
    return Check(
        "docker",
        False,
        f"DOCKER_HOST={address} is not a valid address",
        COST,
        "give unix:///path or tcp://host:port",
    )


def _answers(path: str) -> Check:
    return Check("docker", True, _version(path))


def limits() -> Check | None:
    """Say which limits of an allocation the engine cannot apply; None without an engine on this machine."""
    if _is_remote():
        return None
    try:
        refused = _refused(engine_socket())
    except OSError:
        return None
    if refused:
        return Check("limits", False, f"the engine {refused}", LIMITS_COST, LIMITS_HINT)
    return Check("limits", True, "CPU, memory and the number of processes")


def networks() -> Check | None:
    """Say that the site reaches containers through the engine; None where it reaches their bridges itself."""
    if _is_remote():
        return None
    try:
        facts, bridge = ask(engine_socket(), "/info"), ask(engine_socket(), "/networks/bridge")
    except OSError:
        return None
    if EngineTraits.from_engine_info({}, facts).rootless:
        why = "the engine is rootless"
    elif facts.get("KernelVersion", platform.release()) != platform.release():
        why = "the engine runs in a virtual machine"
    elif _link_is_missing((bridge.get("Options") or {}).get("com.docker.network.bridge.name")):
        why = "the engine has a network namespace of its own"
    else:
        return None
    return Check("networks", True, f"{why}, so health checks and Open go through its API, which is slower")


def _is_remote() -> bool:
    return urlsplit(os.environ.get("DOCKER_HOST", "unix:")).scheme != "unix"


def _link_is_missing(name: str | None) -> bool:
    return name is not None and name not in (link for _, link in socket.if_nameindex())


def _version(path: str) -> str:
    return f"{EngineTraits.from_engine_info(ask(path, '/version'), {}).title} at {path}"


def _refused(path: str) -> str:
    """Return why the engine cannot apply the limits of an allocation, or an empty text."""
    status, answer = _exchange(path, "POST /containers/create", TRIAL)
    if status != HTTPStatus.NOT_FOUND:
        return f"refuses the limits of an allocation: {answer.get('message') or status}"
    facts = ask(path, "/info")
    lacking = [name for member, name in LIMITS.items() if facts.get(member) is False]
    return f"cannot limit {', '.join(lacking)}" if lacking else ""


def ask(path: str, question: str) -> dict[str, Any]:
    """GET a JSON document from an engine's socket; raise OSError if it does not answer."""
    return _exchange(path, f"GET {question}")[1]


def _exchange(path: str, question: str, document: Any = None) -> tuple[int, dict[str, Any]]:
    """Send a request to an engine; return the status and the JSON document of its answer."""
    body = b"" if document is None else json.dumps(document).encode()
    request = f"{question} HTTP/1.0\r\nHost: localhost\r\nContent-Type: application/json\r\n"
    with socket.socket(socket.AF_UNIX) as link:
        link.settimeout(TIMEOUT_S)
        link.connect(path)
        link.sendall(f"{request}Content-Length: {len(body)}\r\n\r\n".encode() + body)
        content = b""
        while chunk := link.recv(65536):
            content += chunk
    head, _, text = content.partition(b"\r\n\r\n")
    try:
        status, answer = int(head.split()[1]), json.loads(text)
    except (ValueError, IndexError):
        raise OSError("the program behind the socket is not a container engine") from None
    return status, answer if isinstance(answer, dict) else {}


def _group_hint() -> str:
    person = pwd.getpwuid(os.getuid()).pw_name
    try:
        group = grp.getgrgid(Path(DEFAULT_SOCKET).stat().st_gid)
    except (KeyError, OSError):
        return "ask the owner of the socket for access"
    if person in group.gr_mem and group.gr_gid not in os.getgroups():
        return (
            f"you joined the group {group.gr_name} after logging in: log in again, or newgrp {group.gr_name}"
        )
    return f"sudo usermod -aG {group.gr_name} {person}, then log in again"


def _why(error: OSError) -> str:
    return (error.strerror or str(error)).lower()
