"""An executor's `prepare` refuses what is certain not to start, and nothing that would start."""

import subprocess
import uuid
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from docker import DockerClient

from tests.integration.docker_registry import run_registry
from tests.integration.docker_rig import Rig
from tests.integration.process_site import Bench, process_bench
from tests.integration.vm_rig import MIB, VmRig
from tests.support.require import require
from workers.executors.base import Cause, ExecutorError
from workers.executors.docker.executor import DockerExecutor
from workers.executors.order import Mount
from workers.images.base import REFERENCE

MAKE = """
mkdir -p /opt/bin /lists; echo 'echo ran' > /opt/bin/plain; ln -s /data /linked
printf '#!/bin/sh\\necho ran\\n' > /opt/bin/tool; chmod 755 /opt/bin/tool
echo app:x:70:70::/:/bin/sh > /lists/passwd; ln -sf ../lists/passwd /etc/passwd; echo staff:x:71: > /etc/group
"""
TOOL = {"content": "#!/bin/sh\necho ran\n", "mode": "755"}


@pytest.fixture(scope="module")
def image(docker_client: DockerClient, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """An image with a user, a group, programs outside PATH, and a link to a folder that it lacks."""
    maker = Rig(tmp_path_factory.mktemp("maker"))
    maker.docker.prepare(maker.request("true"))
    made = docker_client.containers.run(REFERENCE, ["sh", "-ec", MAKE], detach=True, network_mode="none")
    assert made.wait()["StatusCode"] == 0
    repository = f"dms-test/{uuid.uuid4().hex}"
    made.commit(repository=repository, tag="1")
    made.remove()
    yield f"{repository}:1"
    docker_client.images.remove(f"{repository}:1")


@pytest.fixture
def bench() -> Iterator[Bench]:
    require("bwrap")
    require("cgroup")
    with process_bench("bwrap") as made:
        yield made


@pytest.fixture
def data(tmp_path: Path) -> tuple[Mount]:
    """A folder at /data with the program `own`."""
    folder = tmp_path / "data"
    folder.mkdir()
    (folder / "own").write_text(TOOL["content"])
    for path in (folder, folder / "own"):
        path.chmod(0o755)
    return (Mount(folder, "/data", read_only=True),)


@pytest.mark.parametrize(("params", "said"), [({"cmd": ["tool"]}, "tool is not found")])
def test_a_container_that_cannot_run_is_refused(
    rig: Rig, image: str, data: tuple[Mount], docker_client: DockerClient, params: dict[str, Any], said: str
) -> None:
    request = rig.request("true", params={"image": image} | params, mounts=data)
    with pytest.raises(ExecutorError, match=said) as refusal:
        rig.docker.prepare(request)
    assert not refusal.value.transient
    assert not docker_client.containers.list(all=True, filters={"label": f"dms.node={rig.node}"})
    try:
        rig.docker.start(request)
    except ExecutorError as error:
        assert error.cause is refusal.value.cause
    else:
        assert rig.ended(request.execution_id).exit_code


@pytest.mark.engines
@pytest.mark.parametrize(("params", "changes"), [({"cmd": ["/linked/own"]}, {})])
def test_a_container_that_can_run_is_prepared(
    rig: Rig, image: str, data: tuple[Mount], params: dict[str, Any], changes: dict[str, Any]
) -> None:
    request = rig.request(params={"image": image} | params, mounts=data, **changes)
    rig.docker.prepare(request)
    assert rig.docker.list_executions(rig.node) == []
    rig.docker.start(request)
    assert rig.ended(request.execution_id).cause is Cause.COMPLETED
    assert rig.text(request.execution_id) == "ran\n"


def test_only_the_prepared_attempt_starts_without_its_registry(
    rig: Rig, image: str, docker_client: DockerClient, tmp_path: Path
) -> None:
    with run_registry(tmp_path) as store:
        name = f"{store.host}/app:1"
        docker_client.api.tag(image, name)
        docker_client.images.push(name)
        request = rig.request("true", params={"image": name, "pull_policy": "always"})
        rig.docker.prepare(request)
    try:
        assert "image 100 %" in rig.notes
        next_worker = DockerExecutor(rig.node, rig.home)
        next_worker.prepare(request)
        next_worker.start(request)
        with pytest.raises(ExecutorError) as refusal:
            next_worker.start(replace(request, execution_id="next", attempt=2))
        assert refusal.value.cause is Cause.REGISTRY_UNREACHABLE
    finally:
        docker_client.images.remove(name)


def test_prepare_refuses_a_sandbox_whose_command_is_missing(bench: Bench, data: tuple[Mount]) -> None:
    for request in (bench.request("sh"), bench.request("/data/own", mounts=data)):
        bench.executor.prepare(request)
    # The second one exists, but no sandbox sees it.
    for program in ("no-such-program", f"/usr/..{data[0].source}/own"):
        with pytest.raises(ExecutorError, match=f"{program} is not found"):
            bench.executor.prepare(bench.request(program))
    with pytest.raises(ExecutorError, match="runs as nobody"):
        bench.executor.prepare(bench.request("sh", params={"user": "root"}))
    assert bench.executor.list_executions(bench.node_did) == []


@pytest.mark.parametrize(
    ("options", "said"),
    [("-f qcow2 disk 8M", ""), ("-f qcow2 -u -b other -F raw disk 8M", "needs another file")],
)
def test_prepare_refuses_a_vm_image_that_is_damaged_or_too_large(
    vm_rig: VmRig, tmp_path: Path, options: str, said: str
) -> None:
    subprocess.run(["qemu-img", "create", "-q", *options.split()], cwd=tmp_path, check=True)
    request = vm_rig.machine(image="/disk")
    request = replace(
        request, mounts=(Mount(tmp_path / "disk", "/disk", read_only=True),), disk_bytes=64 * MIB
    )
    if said:
        with pytest.raises(ExecutorError, match=said):
            vm_rig.vm.prepare(request)
    else:
        vm_rig.vm.prepare(request)
    assert vm_rig.vm.list_executions(vm_rig.node) == []
