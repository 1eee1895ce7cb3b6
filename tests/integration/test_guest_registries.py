"""The engine asks a registry in the owner's network for a guest only if the owner has named it."""

import socket
import threading
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tests.integration.docker_builds import Build, build
from tests.integration.docker_rig import Rig
from workers.executors.base import Cause, ExecutorError

__all__ = ["build"]
pytestmark = pytest.mark.ci


@dataclass
class Door:
    """A port of this machine that counts who knocks."""

    port: int
    knocks: int = 0


@pytest.fixture
def door() -> Iterator[Door]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        made = Door(server.getsockname()[1])

        def count() -> None:
            while True:
                try:
                    connection, _ = server.accept()
                except OSError:
                    return
                made.knocks += 1
                connection.close()

        thread = threading.Thread(target=count)
        thread.start()
        yield made
        server.shutdown(socket.SHUT_RDWR)
        thread.join()


def refusal(rig: Rig, image: str, *, guest: bool = True) -> ExecutorError:
    with pytest.raises(ExecutorError) as found:
        rig.docker.start(rig.request(params={"image": image, "cmd": []}, is_guest=guest))
    return found.value


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "LOCALHOST", "127.1", "2130706433", "0.0.0.0"])
@pytest.mark.parametrize("name", ["tool:1", f"tool@sha256:{'0' * 64}"])
def test_image_name_of_a_guest_cannot_reach_a_local_port(rig: Rig, door: Door, host: str, name: str) -> None:
    error = refusal(rig, f"{host}:{door.port}/{name}")
    assert (error.cause, door.knocks) == (Cause.CONFINEMENT, 0)
    assert f"DMS_GUEST_REGISTRIES={host.lower()}:{door.port}" in error.detail


def test_dockerfile_of_a_guest_cannot_reach_a_local_port(rig: Rig, build: Build, door: Door) -> None:
    request = build(f"FROM 127.0.0.1:{door.port}/tool:1\n", "true", is_guest=True)
    with pytest.raises(ExecutorError, match="only from public addresses"):
        rig.docker.start(request)
    assert door.knocks == 0


def test_local_users_can_reach_a_private_registry(rig: Rig, door: Door) -> None:
    assert refusal(rig, f"127.0.0.1:{door.port}/tool:1", guest=False).cause is not Cause.CONFINEMENT
    assert door.knocks > 0


def test_a_named_registry_opens_only_its_own_port(rig: Rig, door: Door, settings) -> None:
    image = f"127.0.0.1:{door.port}/tool:1"
    settings.GUEST_REGISTRIES = ["127.0.0.1", f"127.0.0.1:{door.port + 1}"]
    assert (refusal(rig, image).cause, door.knocks) == (Cause.CONFINEMENT, 0)
    settings.GUEST_REGISTRIES = [f"127.0.0.1:{door.port}"]
    assert refusal(rig, image).cause is not Cause.CONFINEMENT
    assert door.knocks > 0
