"""Works on the files inside a container, or in a folder that only root may enter.

A site that runs as root reads them itself, through /proc. For other sites, and for engines on other machines, the same
program runs as root in a short-lived container beside it, which sees the processes of the first one. Neither needs a
program in the image, and both see the container's mounts. The engine's own archive interface is no alternative: it
cannot list a folder, and a slow reader blocks every other question about the container.
"""

import os
import threading
import uuid
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

from django.conf import settings
from docker.errors import APIError
from docker.types import Mount

from capabilities.config.numbers import NUMBERS
from deployments.browse.rules import FOR_SSH, SCAN
from deployments.worker_interfaces import ExecCommand, Terminal
from workers.browse.local_process import (
    CLEANUP_S,
    FileProcess,
    build_program_argument,
    build_program_source,
)
from workers.docker.engine import Engine
from workers.docker.hijack import open_hijacked_stream
from workers.docker.rules.confinement import UNCONFINED
from workers.docker.rules.documents import Container
from workers.docker.streams import iter_frames
from workers.docker.terminal import STREAMS, is_pid_in_container, iter_socket_chunks
from workers.executors.base import Cause, ExecutorError
from workers.images import base

MOUNT_POINT = "/volumes"


def browse_container(engine: Engine, document: Container, command: ExecCommand) -> Terminal:
    """Work on the files of a running container."""
    leader = int((document.get("State") or {}).get("Pid") or 0)
    context = _get_user_and_home(document, command) if command.files in FOR_SSH else {}
    capabilities = ["SYS_PTRACE"]
    if command.files in (SCAN, "look"):
        context["workdir"] = str((document.get("Config") or {}).get("WorkingDir") or "/")
    if command.files in (SCAN, "pack"):
        capabilities.append("LEASE")  # a lease shows whether a file is open for writing
    if leader > 1 and os.geteuid() == 0 and is_pid_in_container(leader, str(document["Id"])):
        return FileProcess(
            build_program_argument(command, process=leader, belongs=str(document["Id"]), **context)
        )
    mode = str((document.get("HostConfig") or {}).get("PidMode") or "")
    if mode not in ("", "private", "host"):
        detail = (
            "it shares the processes of another container, so its files cannot be reached: use a terminal"
        )
        raise ExecutorError(Cause.START_FAILED, detail)
    shared = mode == "host"
    return SidecarTerminal(
        engine,
        # Among the container's own processes, the first one is certainly the right one.
        build_program_argument(
            command,
            process=leader if shared else 1,
            belongs=str(document["Id"]) if shared else "",
            **context,
        ),
        space_socket=command.space_socket,
        is_upload=command.files == "unpack",
        # Without SYS_PTRACE, and with the engine's profile, /proc does not show another container's files.
        pid_mode=f"container:{document['Id']}",
        cap_add=capabilities,
        security_opt=["apparmor=unconfined"],
    )


def _get_user_and_home(document: Container, command: ExecCommand) -> dict[str, str]:
    """Return the user and the home folder that a command in the container would have."""
    config = document.get("Config") or {}
    homes = [entry.removeprefix("HOME=") for entry in config.get("Env") or () if entry.startswith("HOME=")]
    return {"user": command.user or str(config.get("User") or ""), "home": homes[-1] if homes else ""}


def browse_host_folder(engine: Engine, folder: Path, command: ExecCommand) -> Terminal:
    """Work on the files of a folder of the engine's machine."""
    return SidecarTerminal(
        engine,
        build_program_argument(command, root=MOUNT_POINT),
        space_socket=command.space_socket,
        is_upload=command.files == "unpack",
        binds={str(folder): {"bind": MOUNT_POINT, "mode": "rw"}},
    )


class SidecarTerminal:
    """The program in a container of its own; implements `deployments.worker_interfaces.Terminal`."""

    handle = ""

    def __init__(
        self,
        engine: Engine,
        argument: str,
        source: str = "",
        *,
        space_socket: str = "",
        is_upload: bool = False,
        **host: Any,
    ) -> None:
        self._engine = engine
        self._closed = threading.Lock()
        self._is_upload = is_upload
        source = source or build_program_source()
        host["security_opt"] = [*host.get("security_opt", ()), UNCONFINED]
        with engine.translate_errors("preparing to read files"):
            client = engine.client()
            if space_socket and engine.is_local:
                host["mounts"] = [*host.get("mounts", ()), Mount(space_socket, space_socket, "bind")]

            def create() -> str:
                container = client.create_container(
                    base.WITH_PYTHON,
                    command=["python3", "-I", "-S", "-c", source, argument],
                    stdin_open=True,
                    host_config=client.create_host_config(network_mode="none", **host),
                    user="0:0",
                    use_config_proxy=False,  # a workload sees this process, and a proxy may have credentials
                    name=f"dms-files-{uuid.uuid4().hex[:12]}",
                )
                return str(container["Id"])

            self._container = base.run_with_helper_image(
                client, settings.DMS_HOME.path("run", "base-image.lock"), create
            )
        try:
            path = f"/containers/{quote(self._container)}/attach?stream=1&stdin=1&stdout=1&stderr=1"
            self._connection, buffered = open_hijacked_stream(engine, path, {})
            self._pieces: Iterator[tuple[int, bytes]] = iter_frames(
                iter_socket_chunks(self._connection, buffered)
            )
            with engine.translate_errors("starting to read files"):
                client.start(self._container)
        except ExecutorError:
            self._remove()
            raise

    def read(self) -> tuple[str, bytes] | None:
        """Return the next piece of output, None after the last."""
        number, payload = next(self._pieces, (0, b""))
        return (STREAMS.get(number, "stdout"), payload) if number else None

    def write(self, data: bytes) -> None:
        """Send input. If the program has ended, it is dropped."""
        with suppress(OSError):
            self._connection.sendall(data)

    def close_input(self) -> None:
        """Say that the input has ended."""
        with suppress(OSError):
            self._connection.shutdown(1)

    def resize(self, rows: int, columns: int) -> None:
        """Do nothing: there is no terminal."""

    def signal(self, name: str) -> None:
        """End the work, whatever the signal."""
        self._remove()

    def wait(self) -> int:
        """Return the exit code."""
        with self._engine.translate_errors("reading files", Cause.ENGINE_UNREACHABLE):
            response = self._engine.client().wait(self._container, timeout=int(NUMBERS.docker_timeout_s))
        return int(response["StatusCode"])

    def close(self) -> None:
        """Remove the container, and close the connection."""
        if not self._closed.acquire(blocking=False):
            return
        self._remove()
        with suppress(OSError):
            self._connection.shutdown(2)
        self._connection.close()

    def _remove(self) -> None:
        with (
            suppress(APIError),
            self._engine.translate_errors(
                "ending the work on files", Cause.ENGINE_UNREACHABLE, passthrough=(APIError,)
            ),
        ):
            if self._is_upload:
                self._engine.client().stop(self._container, timeout=CLEANUP_S)
            self._engine.client().remove_container(self._container, force=True)
