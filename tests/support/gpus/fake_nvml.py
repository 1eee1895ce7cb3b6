"""Fakes of NVIDIA's management library."""

from types import SimpleNamespace
from typing import Any

import pynvml

from node.machines.rules.gpus import Gpu

GIB = 1 << 30
HELD = Gpu(index=0, vendor="NVIDIA", model="NVIDIA A10", uuid="GPU-0", vram_bytes=8 * GIB)


class FakeNvml:
    """Two NVIDIA cards, the second of which does not tell its load; optionally a driver that fails."""

    NVMLError = type("NVMLError", (Exception,), {})
    NVMLError_LibraryNotFound = type("NVMLError_LibraryNotFound", (NVMLError,), {})
    NVMLError_NotSupported = type("NVMLError_NotSupported", (NVMLError,), {})

    def __init__(self, init_error: Exception | None = None, broken: int | None = None) -> None:
        self.init_error, self.broken, self.open = init_error, broken, 0

    def nvmlInit(self) -> None:
        if self.init_error:
            raise self.init_error
        self.open += 1

    def nvmlShutdown(self) -> None:
        self.open -= 1

    def nvmlDeviceGetCount(self) -> int:
        return 2

    def nvmlDeviceGetHandleByIndex(self, index: int) -> int:
        if index == self.broken:
            raise self.NVMLError("GPU is lost")
        return index

    def _unsupported(self, *arguments: object) -> Any:
        raise self.NVMLError_NotSupported("Not Supported")

    nvmlSystemGetDriverVersion = nvmlSystemGetCudaDriverVersion = _unsupported
    nvmlDeviceGetMigMode = nvmlDeviceGetCudaComputeCapability = _unsupported
    nvmlDeviceGetGraphicsRunningProcesses_v3 = nvmlDeviceGetProcessUtilization = _unsupported

    def nvmlDeviceGetMaxMigDeviceCount(self, handle: int) -> int:
        return 0

    def nvmlDeviceGetMigDeviceHandleByIndex(self, handle: int, index: int) -> Any:
        raise self.NVMLError("Not Found")

    def nvmlDeviceGetComputeRunningProcesses_v3(self, handle: int) -> list[Any]:
        return []

    nvmlMemory_v2 = pynvml.nvmlMemory_v2

    def nvmlDeviceGetMemoryInfo(self, handle: int, version: int | None = None) -> Any:
        if version:
            raise self.NVMLError("Function Not Found")
        return SimpleNamespace(total=24 * GIB, used=handle * GIB, free=0)

    def nvmlDeviceGetUtilizationRates(self, handle: int) -> Any:
        if handle == 1:
            raise self.NVMLError("Not Supported")
        return SimpleNamespace(gpu=37, memory=1)

    NVML_TEMPERATURE_GPU = pynvml.NVML_TEMPERATURE_GPU

    def nvmlDeviceGetTemperature(self, handle: int, sensor: int) -> int:
        assert sensor == self.NVML_TEMPERATURE_GPU
        return 61

    def nvmlDeviceGetDisplayActive(self, handle: int) -> int:
        return 0

    def nvmlDeviceGetPowerUsage(self, handle: int) -> int:
        return 121_500

    def nvmlDeviceGetEnforcedPowerLimit(self, handle: int) -> int:
        if handle == 1:
            raise self.NVMLError("Not Supported")
        return 150_000

    def nvmlDeviceGetName(self, handle: int) -> bytes | str:
        return b"NVIDIA A10" if handle else "NVIDIA A10"

    def nvmlDeviceGetUUID(self, handle: int) -> str:
        return f"GPU-{handle}"

    def nvmlDeviceGetPciInfo(self, handle: int) -> Any:
        return SimpleNamespace(busId=f"00000000:0{handle + 1}:00.0".encode())


class BusyNvml(FakeNvml):
    """Two cards; on the first run processes 7 and 8, the second names its processes without their memory."""

    def nvmlDeviceGetComputeRunningProcesses_v3(self, handle: int) -> list[Any]:
        if handle == 1:
            return [SimpleNamespace(pid=9, usedGpuMemory=None)]
        return [SimpleNamespace(pid=7, usedGpuMemory=GIB), SimpleNamespace(pid=8, usedGpuMemory=2 * GIB)]
