"""Lets the neighbours of a guest reach all its ports, and not only those that its ensemble names.

A small container beside QEMU's runs `forwarder_program.py`. It shares that one's processes, and so ends with it.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from docker.errors import APIError, NotFound

from workers.docker.engine import Engine
from workers.docker.rules.container import CONTAINER_NETWORK_PREFIX, HELPER_EXECUTOR
from workers.executors.base import EXECUTOR, Cause, ExecutorError
from workers.executors.vm.image import FOLDER
from workers.networks.names.tool import PYTHON, NetlinkTool

PROGRAM: Final = Path(__file__).with_name("forwarder_program.py").read_text(encoding="utf-8")
GROUP: Final = 1
MONITOR: Final = f"/proc/1/root{FOLDER}/monitor"


class Forwarders:
    """The port forwarders on one engine. Each has its name from the container of its guest."""

    def __init__(self, engine: Engine, tool: NetlinkTool) -> None:
        self._engine = engine
        self._tool = tool

    def start(self, deployment_id: str, guest: str) -> str:
        """Give a running guest its port forwarder. Return why it has none, or ""."""
        beside = f"{CONTAINER_NETWORK_PREFIX}{guest}"
        command = [*PYTHON, PROGRAM, str(GROUP), MONITOR]
        document = self._tool.build_container_document(
            deployment_id, command, NetworkMode=beside, PidMode=beside
        )
        document["Labels"][EXECUTOR] = HELPER_EXECUTOR
        document["HostConfig"]["CapAdd"] += ["SETUID", "SETGID"]
        try:
            self.remove(guest)  # a worker may have died while it started one
            with self._engine.translate_errors("forwarding the guest's ports"):
                client = self._engine.client()
                container_id = self._tool.run_with_image(
                    lambda: client.create_container_from_config(document, name=_format_forwarder_name(guest))[  # type: ignore[no-untyped-call]
                        "Id"
                    ]
                )
                client.start(container_id)
            # A command inside the port forwarder might never return if the guest ended meanwhile.
            self._tool.run_in_sidecar(deployment_id, guest, ("divert", GROUP))
        except ExecutorError as error:
            with suppress(ExecutorError):
                self.remove(guest)
            return error.detail
        return ""

    def remove(self, guest: str) -> None:
        """Remove a guest's port forwarder. Harmless when it has none."""
        with (
            self._engine.translate_errors("removing the guest's forwarder", Cause.ENGINE_UNREACHABLE),
            suppress(NotFound),
        ):
            try:
                self._engine.client().remove_container(_format_forwarder_name(guest), force=True)
            except APIError as error:
                if error.status_code != 409:  # it is being removed
                    raise


def _format_forwarder_name(guest: str) -> str:
    return f"{guest}-porter"  # running guests have one of this name
