"""GPUs on the real engine with an emulated driver: a container sees those that it holds, and no others."""

import json
import os
from pathlib import Path

import pytest
from docker import DockerClient

from dmsweb.launch.doctor.containers import resolve_engine_socket
from node.machines.rules import engines
from tests.integration.docker_rig import Rig, wait_for
from tests.launcher.newer.running import ENGINE_VARIABLE
from tests.support.engine import get_traits
from tests.support.nvidia import UUIDS, emulate_driver
from tests.support.require import require
from workers.docker import nvidia
from workers.executors.base import ExecutorError

LOOK = """ls /dev | grep nvidia; cat /usr/local/nvidia/lib64/libcuda.so.1; echo; env | grep -e VISIBLE -e LIBRARY | sort
echo > /dev/nvidia0 && echo written"""


@pytest.mark.engines
def test_container_sees_only_its_granted_gpu(
    rig: Rig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require("root")
    monkeypatch.setattr(nvidia, "has_toolkit", lambda runtimes: False)
    rig.docker.driver = emulate_driver(tmp_path, real=True)
    granted = ({"vendor": "NVIDIA", "uuid": UUIDS[1], "index": 1},)
    asked = {"environment": ["NVIDIA_VISIBLE_DEVICES=all", "LD_LIBRARY_PATH=/opt/lib"]}
    _, said = rig.run("sh", "-c", LOOK, gpus=granted, params=asked)
    assert said.splitlines() == [
        "nvidia-uvm",
        "nvidia0",
        "nvidiactl",
        "libcuda.so.1",
        "CUDA_VISIBLE_DEVICES=0",
        "LD_LIBRARY_PATH=/usr/local/nvidia/lib64:/opt/lib",
        f"NVIDIA_VISIBLE_DEVICES={UUIDS[1]}",
        "written",
    ]


def test_an_image_that_asks_for_all_gpus_gets_none(rig: Rig) -> None:
    """Where NVIDIA's runtime is the engine's usual one, it would obey the image."""
    rig.run("true")  # connects to the engine
    rig.docker._engine.runtimes = ("nvidia", "runc")
    asked = {"environment": ["NVIDIA_VISIBLE_DEVICES=all"]}
    show = ("sh", "-c", "echo $NVIDIA_VISIBLE_DEVICES")
    assert rig.run(*show, params=asked)[1] == "void\n"
    # The node's owner has allowed the machine's devices to this workload.
    assert rig.run(*show, params=asked, allowances=frozenset({"devices"}))[1] == "all\n"


@pytest.mark.engines
@pytest.mark.skipif(ENGINE_VARIABLE not in os.environ, reason="Docker 20.10 has no CDI: ./dms test --engine")
def test_gpu_is_passed_by_cdi_name_or_else_by_device_files(
    rig: Rig, docker_client: DockerClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = Path(resolve_engine_socket()).with_name("run") / "cdi"  # the engine's /var/run/cdi
    monkeypatch.setattr(engines, "CDI_FOLDERS", (folder,))
    # NVIDIA's hook is installed, which only Docker would call.
    monkeypatch.setattr(nvidia, "has_toolkit", lambda runtimes: get_traits(docker_client).podman)
    device = {"name": UUIDS[0], "containerEdits": {"env": ["CAME=by its name"]}}
    file = folder / "nvidia.json"
    file.write_text(json.dumps({"cdiVersion": "0.5.0", "kind": "nvidia.com/gpu", "devices": [device]}))
    try:
        wait_for(lambda: get_traits(docker_client).list_nvidia_cdi_names(), "the engine's look at the file")
        rig.docker.driver = emulate_driver(tmp_path, real=True)
        look = ("sh", "-c", "echo $CAME; ls /dev | grep 'nvidia[0-9]'")
        said = [rig.run(*look, gpus=({"vendor": "NVIDIA", "uuid": uuid},))[1] for uuid in UUIDS]
    finally:
        file.unlink()
    assert said == ["by its name\n", "\nnvidia0\n"]


def test_image_for_a_newer_cuda_is_refused_or_warned_of(rig, docker_client, tmp_path, monkeypatch):
    require("root")
    monkeypatch.setattr(nvidia, "has_toolkit", lambda runtimes: False)
    rig.docker.driver = emulate_driver(tmp_path, real=True)
    rig.run("true")  # builds the base image
    source = docker_client.containers.create("dms.local/base:1", "true", environment=["CUDA_VERSION=12.9.1"])
    source.commit("dms-test/newer", "1")
    source.remove()

    def run_with(cuda):
        card = {"vendor": "NVIDIA", "uuid": UUIDS[1], "driver": "1.2", "cuda": cuda}
        return rig.run(
            "sh", "-c", "echo $NVIDIA_DISABLE_REQUIRE", gpus=(card,), params={"image": "dms-test/newer:1"}
        )

    try:
        with pytest.raises(
            ExecutorError, match=r"made for CUDA 12\.9, but this machine's driver 1\.2 has CUDA 11\.4"
        ):
            run_with("11.4")
        execution, output = run_with("12.4")
        assert output == "1\n" and "some need a newer driver" in " ".join(execution.notes)
    finally:
        docker_client.images.remove("dms-test/newer:1", force=True)


def test_kept_container_resumes_after_its_tag_moved_to_a_newer_cuda(
    rig, docker_client, tmp_path, monkeypatch
):
    require("root")
    monkeypatch.setattr(nvidia, "has_toolkit", lambda runtimes: False)
    rig.docker.driver = emulate_driver(tmp_path, real=True)
    rig.run("true")  # builds the base image
    card = {"vendor": "NVIDIA", "uuid": UUIDS[1], "driver": "1.2", "cuda": "12.4"}
    params = {"image": "dms-test/moving:1", "keep_container": True}
    script = "echo $CUDA_VERSION >> /versions; cat /versions"
    images = []
    try:
        for attempt, cuda in enumerate(("12.4.1", "13.0.0"), 1):
            source = docker_client.containers.create(
                "dms.local/base:1", "true", environment=[f"CUDA_VERSION={cuda}"]
            )
            images.append(source.commit("dms-test/moving", "1"))
            source.remove()
            _, output = rig.run("sh", "-c", script, gpus=(card,), params=params, attempt=attempt)
        assert output.split() == ["12.4.1", "12.4.1"]
    finally:
        rig.clean(docker_client)
        for image in images:
            image.remove(force=True)
