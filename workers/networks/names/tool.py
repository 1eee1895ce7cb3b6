"""Runs `program.py` in the network namespace of a container. It has no right but over that namespace."""

import json
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Unpack

from docker.errors import APIError, DockerException, ImageNotFound

from capabilities.config.numbers import NUMBERS
from capabilities.rules.backoff import compute_backoff_s
from capabilities.rules.file_locks import hold_file_lock
from deployments.ensemble.workload.options import NO_NETWORK
from workers.docker.engine import Engine
from workers.docker.rules.confinement import ALL, NO_NEW, drop_unsupported_limits
from workers.docker.rules.container import CONTAINER_NETWORK_PREFIX
from workers.docker.rules.documents import HostConfig, NewContainer
from workers.docker.starting.volumes import create_temporary_container
from workers.executors.base import LABEL, Cause, ExecutorError
from workers.images import base

NetlinkStep = Sequence[object]
PYTHON: Final = ("python3", "-I", "-S", "-c")
PROGRAM: Final = Path(__file__).with_name("program.py").read_text(encoding="utf-8")
RAM_BYTES: Final = 64 << 20
FIRST_POLL_S, LAST_POLL_S = 0.03, 0.25
# Every feature of the kernel that the program needs. The address is one for documentation, and gets no packet.
PROBE: Final = (("balance", ["192.0.2.1"]), ("relay", {"192.0.2.2": "192.0.2.1"}), ("drain", 0, 0, 1))


class NetlinkToolError(ExecutorError):
    """The program could not be built, or has ended with a fault."""


class NetlinkTool:
    """The program on one engine. `image_lock` is the file under whose lock the node builds its own images."""

    def __init__(self, engine: Engine, node_did: str, image_lock: Path) -> None:
        self._engine = engine
        self._node_did = node_did
        self._image_lock = image_lock
        self._problem: str | None = None

    def describe_unavailability(self, deployment_id: str) -> str:
        """Return why the program does not work on this machine, or "". The first call tries it."""
        if self._problem is None:
            try:
                self._run(deployment_id, NO_NETWORK, PROBE, lambda: None)
                self._problem = ""
            except NetlinkToolError as error:
                self._problem = error.detail
        return self._problem

    def run_in_sidecar(
        self,
        deployment_id: str,
        container: str,
        *steps: NetlinkStep,
        alive: Callable[[], None] = lambda: None,
    ) -> str:
        """Run steps in a short-lived container that shares the network of another; return their output."""
        return self._run(deployment_id, f"{CONTAINER_NETWORK_PREFIX}{container}", steps, alive)

    def run_in_container(self, container: str, *steps: NetlinkStep) -> None:
        """Run steps in a container that was made from `build_container_document`."""
        client = self._engine.client()
        exec_id = client.exec_create(container, [*PYTHON, PROGRAM, json.dumps(steps)])["Id"]
        _require_success(client.exec_start(exec_id), client.exec_inspect(exec_id)["ExitCode"])

    def build_container_document(
        self, deployment_id: str, command: Sequence[str], **host: Unpack[HostConfig]
    ) -> NewContainer:
        """Return the engine's document of a container that can run the program."""
        rights: HostConfig = {"CapDrop": [ALL], "CapAdd": ["NET_ADMIN", "NET_RAW"], "SecurityOpt": [NO_NEW]}
        document: NewContainer = {
            "Image": base.WITH_PYTHON,
            "Cmd": list(command),
            "Labels": {f"{LABEL}.node": self._node_did, f"{LABEL}.deployment": deployment_id},
            "HostConfig": {"ReadonlyRootfs": True, "Memory": RAM_BYTES, **rights, **host},
        }
        return drop_unsupported_limits(document, self._engine.lacks)

    def run_with_image(self, work: Callable[[], str]) -> str:
        """Do something that creates such a container, and build its image if that is missing."""
        with suppress(ImageNotFound):
            return work()
        try:
            with hold_file_lock(self._image_lock):
                client, timeout_s = self._engine.client(), NUMBERS.docker_timeout_s
                base.ensure_base_image(client, timeout_s=timeout_s, reference=base.WITH_PYTHON)
        except APIError:
            raise
        except DockerException as error:
            raise NetlinkToolError(Cause.START_FAILED, str(error)) from error
        return work()

    def _run(
        self, deployment_id: str, network: str, steps: Sequence[NetlinkStep], alive: Callable[[], None]
    ) -> str:
        def work() -> str:
            client = self._engine.client()
            command = [*PYTHON, PROGRAM, json.dumps(steps)]
            document = self.build_container_document(
                deployment_id, command, NetworkMode=network, LogConfig={"Type": "json-file"}
            )
            with create_temporary_container(self._engine, document) as container:
                client.start(container)
                polls = 0
                while (state := client.inspect_container(container)["State"]).get("Running"):
                    alive()
                    time.sleep(compute_backoff_s(polls, FIRST_POLL_S, LAST_POLL_S))
                    polls += 1
                return _require_success(client.logs(container), state["ExitCode"])

        with self._engine.translate_errors("changing the container's network"):
            return self.run_with_image(work)


def _require_success(output: bytes, code: int) -> str:
    text = output.decode(errors="replace")
    if code:
        last = text.strip().rpartition("\n")[2] or f"exit code {code}"
        raise NetlinkToolError(
            Cause.START_FAILED, f"the kernel refuses a change of a container's network: {last}"
        )
    return text
