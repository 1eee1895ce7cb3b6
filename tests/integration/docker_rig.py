"""A Docker executor of a node of its own on the real engine; everything it made is removed afterwards."""

import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from docker import DockerClient

from deployments.ensemble.workload.model import Workload
from tests.support import services
from workers.docker.engine import Engine
from workers.docker.executor import DockerExecutor
from workers.executors.base import Execution, ExecutionState, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.images.base import REFERENCE
from workers.images.base_files import build_host_tools_layer

WAIT_S = 30.0


def wait_for[T](look: Callable[[], T], what: str, wait_s: float = WAIT_S) -> T:
    """Return the first true value of `look()`; fail after `wait_s`."""
    return services.wait_for(look, what=what, timeout_s=wait_s)


class Rig:
    """One node: its executor, its DID and its home."""

    def __init__(self, home: Path, engine: Engine | None = None, bind_address: str = "127.0.0.1") -> None:
        self.home = home
        self.node = f"did:key:test-{uuid.uuid4().hex}"
        self.deployment = uuid.uuid4().hex
        self.docker = DockerExecutor(self.node, home, engine=engine, bind_address=bind_address)
        self.notes: list[str] = []

    def request(
        self, *command: str, params: dict[str, Any] | None = None, **changes: Any
    ) -> ExecutionRequest:
        """Return a request to run `command` in the base image."""
        values: dict[str, Any] = {
            "execution_id": uuid.uuid4().hex,
            "allocation_id": f"{self.deployment}_node.alloc",
            "deployment_id": self.deployment,
            "attempt": 1,
            "node_did": self.node,
            "owner_did": "did:key:owner",
            "type": "task",
            "workload": Workload.from_params({"image": REFERENCE, "cmd": list(command)} | (params or {})),
            "cpu_centicores": 50,
            "ram_bytes": 64 << 20,
            "disk_bytes": 1 << 30,
            "dns_name": "alloc",
            "work_dir": self.home / "work",
            "progress": self.notes.append,
        }
        return ExecutionRequest(**(values | changes))

    def start(self, *command: str, **changes: Any) -> str:
        """Start `command`; return the execution's id."""
        request = self.request(*command, **changes)
        self.docker.start(request)
        return request.execution_id

    def ended(self, execution_id: str) -> Execution:
        """Wait for the end of an execution and return what is known then."""

        def look() -> Execution | None:
            found = self.docker.inspect(execution_id)
            return found if found.state is ExecutionState.EXITED else None

        found = wait_for(look, f"end of {execution_id}")
        assert found is not None
        return found

    def text(self, execution_id: str, stream: str = "both") -> str:
        """Return the log of an execution as text."""
        return b"".join(self.docker.read_logs(execution_id, stream=stream)).decode()

    def run(self, *command: str, **changes: Any) -> tuple[Execution, str]:
        """Start `command`, wait for its end; return what is known, and its log."""
        execution_id = self.start(*command, **changes)
        return self.ended(execution_id), self.text(execution_id)

    def running(self, execution_id: str) -> bool:
        """Say whether the execution runs."""
        return self.docker.inspect(execution_id).state is ExecutionState.RUNNING

    def clean(self, client: DockerClient) -> None:
        """Remove every container and network with the node's label."""
        marks: dict[str, str | list[str] | bool] = {"label": [f"dms.node={self.node}"]}
        found = client.containers.list(all=True, filters=marks)
        # Podman keeps a container while another one has its network.
        for container in sorted(
            found, key=lambda one: "container:" not in one.attrs["HostConfig"]["NetworkMode"]
        ):
            container.remove(force=True, v=True)
        for volume in client.volumes.list(filters=marks):
            volume.remove()
        deadline = time.monotonic() + WAIT_S
        while left := [
            found for found in self.docker.list_deployments(self.node) if not self._removed(found)
        ]:
            if time.monotonic() > deadline:
                # An engine that made and removed many ends at once may count one too many until it is restarted.
                kept = client.networks.list(filters=marks, greedy=True)
                assert not any(network.attrs["Containers"] for network in kept), f"networks in use: {left}"
                return
            time.sleep(0.1)
        self.docker.keep_spare_network(wanted=False)

    def _removed(self, deployment: str) -> bool:
        """Remove a deployment's network; False while the engine is still letting go of its containers."""
        try:
            self.docker.remove_deployment(deployment)
        except ExecutorError as error:
            if not error.transient:
                raise
            return False
        return True


@pytest.fixture
def rig(docker_client: DockerClient, tmp_path: Path) -> Iterator[Rig]:
    """A node with an empty home."""
    made = Rig(tmp_path)
    yield made
    made.clean(docker_client)


@pytest.fixture
def other(docker_client: DockerClient, tmp_path: Path) -> Iterator[Rig]:
    """A second node on the same engine."""
    made = Rig(tmp_path / "other")
    yield made
    made.clean(docker_client)


@pytest.fixture(scope="module")
def machine_image(docker_client: DockerClient) -> Iterator[str]:
    """The base image as it is on a machine without busybox: the shell, tools and Python of this one."""
    layer = build_host_tools_layer()
    assert layer is not None
    name = f"dms-test/machine-{uuid.uuid4().hex}"
    docker_client.api.import_image_from_data(
        layer.build_tar(), repository=name, tag="1", changes=['CMD ["/bin/sh"]']
    )
    yield f"{name}:1"
    docker_client.images.remove(f"{name}:1", force=True)
