"""GPU detection, against stand-ins: no GPU exists on a test machine.

A contract test: the stand-in for NVML has the functions and the fields of `nvidia-ml-py` that the probe
uses, checked against the real module by name; the AMD and Intel parts read a made-up sysfs tree.
"""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psutil
import pynvml
import pytest

from node.machines.rules.engines import EngineTraits
from node.machines.rules.gpus import Gpu
from node.machines.rules.hardware import GpuUse
from tests.support.gpus.fake_nvml import GIB, FakeNvml
from workers.docker import nvidia
from workers.docker.gpu import build_gpu_options, choose_gpu_options
from workers.executors.base import ExecutorError
from workers.probes.gpu import list_gpu_uses


def test_fake_nvml_uses_the_names_of_the_real_module() -> None:
    names = [name for name in dir(FakeNvml) if name.lower().startswith("nvml")]
    assert len(names) == 27
    assert all(hasattr(pynvml, name) for name in names)
    assert issubclass(pynvml.NVMLError_LibraryNotFound, pynvml.NVMLError)


def test_nvidia_cards_are_listed_with_identity_and_usage(tmp_path: Path) -> None:
    library = FakeNvml()
    first, second = list_gpu_uses(library, tmp_path)
    assert (first.gpu.index, first.gpu.vendor, first.gpu.model) == (0, "NVIDIA", "NVIDIA A10")
    assert (first.gpu.uuid, first.gpu.pci_address) == ("GPU-0", "00000000:01:00.0")
    assert (first.gpu.vram_bytes, first.busy_percent) == (24 * GIB, 37.0)
    assert (second.vram_used_bytes, second.vram_free_bytes, second.busy_percent) == (GIB, 23 * GIB, None)
    assert (first.temperature_celsius, first.power_watts, first.power_limit_watts) == (61, 121.5, 150)
    assert (second.power_watts, second.power_limit_watts) == (121.5, None)
    assert GpuUse.parse(first.document()) == first
    assert library.open == 0


class Sliced(FakeNvml):
    """As an A100 in MIG mode answers: card 0 has two slices of up to seven, card 1 is whole."""

    def nvmlDeviceGetMaxMigDeviceCount(self, handle: int) -> int:
        return 7

    def nvmlDeviceGetMigMode(self, handle: int) -> list[int]:
        return [0, 0] if handle else [1, 1]

    def nvmlDeviceGetMigDeviceHandleByIndex(self, handle: int, index: int) -> Any:
        if index not in (0, 2):
            raise self.NVMLError("Not Found")
        return f"slice {index}"

    def nvmlDeviceGetMemoryInfo(self, handle: Any, version: int | None = None) -> Any:
        return SimpleNamespace(total=(24 if handle == 1 else 5) * GIB, used=0, free=0, reserved=0)

    def nvmlDeviceGetUtilizationRates(self, handle: Any) -> Any:
        raise self.NVMLError_NotSupported("Not Supported")

    def nvmlDeviceGetName(self, handle: Any) -> str:
        return "NVIDIA A100" if handle == 1 else "NVIDIA A100 MIG 1g.5gb"

    def nvmlDeviceGetUUID(self, handle: Any) -> str:
        return "GPU-1" if handle == 1 else f"MIG-{handle[-1]}"


def test_mig_slices_replace_their_card(tmp_path: Path) -> None:
    found = [use.gpu for use in list_gpu_uses(Sliced(), tmp_path)]
    assert [(gpu.index, gpu.uuid, gpu.vram_bytes // GIB) for gpu in found] == [
        (2, "MIG-0", 5),
        (3, "MIG-2", 5),
        (1, "GPU-1", 24),
    ]
    assert found[0].model == "NVIDIA A100 MIG 1g.5gb"
    assert Gpu(pci_address="01:00.0").is_satisfied_by(found[0])
    (request,) = build_gpu_options([found[1].document()])["DeviceRequests"]
    assert request["DeviceIDs"] == ["MIG-2"]


class Spark(FakeNvml):
    """As the driver of a DGX Spark answers: the GPU has no memory of its own."""

    def nvmlDeviceGetCount(self) -> int:
        return 1

    def nvmlDeviceGetMemoryInfo(self, handle: int) -> Any:
        raise self.NVMLError_NotSupported("Not Supported")

    def nvmlDeviceGetName(self, handle: int) -> str:
        return "NVIDIA GB10"

    def nvmlDeviceGetPciInfo(self, handle: int) -> Any:
        return SimpleNamespace(busId=b"0000000F:01:00.0")

    def nvmlDeviceGetComputeRunningProcesses_v3(self, handle: int) -> list[Any]:
        return [SimpleNamespace(pid=7, usedGpuMemory=GIB), SimpleNamespace(pid=8, usedGpuMemory=None)]


def test_unified_memory_gpu_reports_system_memory(tmp_path: Path) -> None:
    (use,) = list_gpu_uses(Spark(), tmp_path)
    assert (use.gpu.vram_bytes, use.vram_used_bytes) == (psutil.virtual_memory().total, GIB)
    assert Gpu.parse(use.gpu.document()) == use.gpu
    assert use.gpu.unified
    assert Gpu(pci_address="000f:01:00.0").is_satisfied_by(use.gpu)


def test_a_lost_card_does_not_hide_the_other(tmp_path: Path) -> None:
    assert [use.gpu.uuid for use in list_gpu_uses(FakeNvml(broken=0), tmp_path)] == ["GPU-1"]


@pytest.mark.parametrize(
    "error", [FakeNvml.NVMLError_LibraryNotFound(), FakeNvml.NVMLError("driver mismatch")]
)
def test_missing_driver_gives_no_gpus_and_no_error(tmp_path: Path, error: Exception) -> None:
    assert list_gpu_uses(FakeNvml(init_error=error), tmp_path) == ()


def test_real_nvml_library_does_not_raise_without_a_driver(tmp_path: Path) -> None:
    assert isinstance(list_gpu_uses(drm=tmp_path), tuple)


def card(drm: Path, name: str, address: str, files: dict[str, str]) -> None:
    device = drm.parent / "devices" / address
    device.mkdir(parents=True)
    for file, text in files.items():
        (device / file).parent.mkdir(parents=True, exist_ok=True)
        (device / file).write_text(text + "\n")
    (drm / name).mkdir(parents=True)
    (drm / name / "device").symlink_to(device)


def test_amd_and_intel_gpus_are_read_from_sysfs(tmp_path: Path) -> None:
    drm = tmp_path / "drm"
    amd = {
        "vendor": "0x1002",
        "device": "0x740f",
        "product_name": "Instinct MI210",
        "unique_id": "5f3a",
        "mem_info_vram_total": str(64 * GIB),
        "mem_info_vram_used": str(GIB),
        "gpu_busy_percent": "12",
        "hwmon/hwmon3/temp1_input": "45000",
        "hwmon/hwmon3/power1_average": "90000000",
    }
    card(drm, "card1", "0000:03:00.0", amd)
    card(drm, "card0", "0000:00:02.0", {"vendor": "0x8086", "device": "0x56a0"})
    card(drm, "card2", "0000:09:00.0", {"vendor": "0x1a03"})
    (drm / "card0-HDMI-A-1").mkdir()
    (drm / "renderD128").mkdir()
    *nvidia, intel, radeon = list_gpu_uses(FakeNvml(), drm)
    assert len(nvidia) == 2
    assert (intel.gpu.index, intel.gpu.vendor, intel.gpu.model) == (2, "Intel", "Intel 0x56a0")
    assert (intel.gpu.pci_address, intel.gpu.vram_bytes) == ("0000:00:02.0", 0)
    assert (radeon.gpu.vendor, radeon.gpu.model, radeon.gpu.uuid) == ("AMD/ATI", "Instinct MI210", "5f3a")
    assert (radeon.gpu.vram_bytes, radeon.vram_used_bytes, radeon.busy_percent) == (64 * GIB, GIB, 12.0)
    assert (radeon.temperature_celsius, radeon.power_watts, radeon.power_limit_watts) == (45, 90, None)


class Jetson(Spark):
    """As the driver of a Jetson Orin answers: the GPU is on no bus, and its UUID has no `GPU-`."""

    def nvmlDeviceGetUUID(self, handle: int) -> str:
        return "36baf986-26a8-5222-9d8b-823b8d19ddc6"

    def nvmlDeviceGetPciInfo(self, handle: int) -> Any:
        raise self.NVMLError_NotSupported("Not Supported")


def test_the_gpu_of_a_jetson_is_found_and_given_through_the_runtime_nvidia(tmp_path: Path) -> None:
    (use,) = list_gpu_uses(Jetson(), tmp_path)
    held, driver = [use.gpu.document()], nvidia.NvidiaDriver(jetson=tmp_path)

    def options(*runtimes: str) -> Any:
        engine = SimpleNamespace(
            is_local=True, runtimes=runtimes, traits=EngineTraits.from_engine_info({}, {})
        )
        return choose_gpu_options(engine, held, driver)

    assert options("runc", "nvidia") == {"Runtime": "nvidia"}
    assert "NVIDIA_VISIBLE_DEVICES=0" in nvidia.build_gpu_environment([], held)
    with pytest.raises(ExecutorError, match="nvidia-ctk runtime configure"):
        options("runc")
    with pytest.raises(ExecutorError, match="runsc cannot give"):
        options("runsc", "nvidia")
