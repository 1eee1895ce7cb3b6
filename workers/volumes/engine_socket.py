"""Finds the socket of the node's container engine, wherever DOCKER_HOST, Podman or a rootless engine has put it."""

import os
from pathlib import Path
from typing import Final

from deployments.rules.host_paths import exposes_engine_socket
from workers.docker.engine import Engine, list_engine_addresses
from workers.executors.base import Cause, ExecutorError

UNIX: Final = "unix://"
# A site in containers sees the socket at the usual path. This variable has the path on the machine.
SOCKET_VARIABLE: Final = "DMS_ENGINE_SOCKET"


def resolve_engine_socket() -> Path:
    """Return the path on the machine of the socket that the node uses. ExecutorError if the engine has none."""
    if configured := os.environ.get(SOCKET_VARIABLE):
        return Path(configured)
    address = os.environ.get("DOCKER_HOST")
    if not address:
        engine = Engine()
        engine.client().close()  # of several engines, the node uses the first that answers
        address = engine.address
    if not address.startswith(UNIX):
        detail = "this machine reaches its container engine over the network, so it has no socket to mount"
        raise ExecutorError(Cause.START_FAILED, f"{detail}; give the workload a DOCKER_HOST of its own")
    return Path(address.removeprefix(UNIX))


def contains_engine_socket(path: Path) -> bool:
    """Say whether a resolved path is an engine's socket or a folder above one, also if the engine is stopped."""
    local = [
        address.removeprefix(UNIX)
        for address in list_engine_addresses(os.environ, os.getuid())
        if address.startswith(UNIX)
    ]
    sockets = [Path(socket_path) for socket_path in (*local, os.environ.get(SOCKET_VARIABLE)) if socket_path]
    return exposes_engine_socket(str(path)) or any(
        socket_path.resolve().is_relative_to(path) for socket_path in sockets
    )
