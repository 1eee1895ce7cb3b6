"""NVIDIA GPUs without NVIDIA's toolkit, on an emulated driver: no GPU exists on a test machine."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.nvidia import UUIDS, emulate_driver, make_gpu_facts
from workers.docker import nvidia
from workers.docker.gpu import build_gpu_options
from workers.executors.base import ExecutorError


def test_a_container_gets_its_own_device_files_and_the_libraries(tmp_path: Path) -> None:
    options = emulate_driver(tmp_path).build_passthrough_options([make_gpu_facts(1)])
    inside = [device["PathInContainer"] for device in options["Devices"]]
    # The second card of the bus is the driver's device 0.
    assert inside == ["/dev/nvidia0", "/dev/nvidiactl", "/dev/nvidia-uvm"]
    libraries = {mount["Target"].removeprefix(f"{nvidia.LIBRARIES}/") for mount in options["Mounts"]}
    assert libraries >= {"libcuda.so.1", "libnvidia-ml.so.1"}
    assert not libraries & {"libc.so.6", "libnvidia-glcore.so.550.1"}
    assert all(mount["ReadOnly"] for mount in options["Mounts"])
    by_address = emulate_driver(tmp_path).build_passthrough_options([make_gpu_facts(0, uuid="")])
    assert by_address["Devices"][0]["PathInContainer"] == "/dev/nvidia1"


def test_device_files_are_listed_alongside_the_toolkit_request(tmp_path: Path) -> None:
    def named(one: dict[str, Any]) -> list[str]:
        options = build_gpu_options([one], driver=emulate_driver(tmp_path), toolkit=True)
        assert options["DeviceRequests"][0]["DeviceIDs"] == [one["uuid"]] and "Mounts" not in options
        return [device["PathInContainer"].removeprefix("/dev/") for device in options["Devices"]]

    assert (
        named(make_gpu_facts(1))
        == named(make_gpu_facts(1, uuid="MIG-1"))
        == ["nvidia0", "nvidiactl", "nvidia-uvm"]
    )
    assert named(make_gpu_facts(0, uuid="GPU-x", pci_address="")) == ["nvidiactl", "nvidia-uvm"]


def test_missing_driver_component_is_named_in_the_error(tmp_path: Path) -> None:
    driver = emulate_driver(tmp_path)
    for wrong, said in (
        (make_gpu_facts(0, uuid="GPU-x", pci_address=""), "GPU-x"),
        (make_gpu_facts(0, uuid="MIG-1"), "toolkit"),
    ):
        with pytest.raises(ExecutorError, match=said):
            driver.build_passthrough_options([wrong])
    (driver.devices / "nvidia-uvm").unlink()
    with pytest.raises(ExecutorError, match="nvidia-modprobe"):
        driver.build_passthrough_options([make_gpu_facts(0)])


def test_gpu_environment_variables_cannot_be_overridden() -> None:
    given = ["A=1", "NVIDIA_VISIBLE_DEVICES=all"]
    assert nvidia.build_gpu_environment(given, []) == ["A=1", "NVIDIA_VISIBLE_DEVICES=void"]
    both = f"NVIDIA_VISIBLE_DEVICES={UUIDS[0]},{UUIDS[1]}"
    assert nvidia.build_gpu_environment(given, [make_gpu_facts(0), make_gpu_facts(1)]) == [
        "A=1",
        both,
        "CUDA_VISIBLE_DEVICES=0,1",
    ]
    part = nvidia.build_gpu_environment(
        ["CUDA_VISIBLE_DEVICES=1"], [make_gpu_facts(0), make_gpu_facts(1)], library_path="/opt/lib"
    )
    assert part == [both, "CUDA_VISIBLE_DEVICES=1", f"LD_LIBRARY_PATH={nvidia.LIBRARIES}:/opt/lib"]
