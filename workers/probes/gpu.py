"""Finds the machine's GPUs, and reads those of NVIDIA through its management library.

Most machines have no NVIDIA driver, so its absence is not an error. Each call looks for the library again.
"""

import logging
import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import psutil

from capabilities.config.numbers import NUMBERS
from node.machines.rules.gpus import NVIDIA, Gpu, GpuTraits, get_gpu_root, normalize_pci_address
from node.machines.rules.hardware import GpuUse
from workers.probes.cgroup import read_kernel_file
from workers.probes.gpu_driver import DriverError, call_driver
from workers.probes.gpu_sysfs import read_sysfs_gpus
from workers.probes.wsl import is_wsl

logger = logging.getLogger(__name__)

VERSION_MISMATCH: Final = 18  # NVML_ERROR_LIB_RM_VERSION_MISMATCH
NEEDS_RESTART: Final = "the NVIDIA driver was updated, and works only after a restart of the machine"
LOAD_WINDOW_S: Final = 10
_DELETED_LIBRARY: Final = re.compile(r" (/\S*/libnvidia-ml\.so\S*) \(deleted\)")


@dataclass(frozen=True, slots=True)
class GpuReading:
    """Every GPU that answers, with its use, and what is wrong with NVIDIA's driver or with single cards."""

    uses: tuple[GpuUse, ...] = ()
    driver_problem: str = ""
    card_problems: tuple[str, ...] = ()
    taken_at: float = field(default_factory=time.monotonic)


def read_gpus(library: Any = None, drm: Path | None = None) -> GpuReading:
    """Measure the GPUs. Those of NVIDIA come first, and the indexes continue with the others.

    `library` replaces `pynvml` in tests.
    """
    uses: list[GpuUse] = []
    driver_problem, card_problems = "", dict[int, str]()
    # A broken driver must not hide the rest of the hardware.
    try:
        # Loaded late, because most processes never need it.
        uses, card_problems = read_nvidia_gpus(library or import_module("pynvml"))
    except DriverError as error:
        driver_problem = str(error)
    except Exception as error:
        logger.exception("detecting NVIDIA GPUs")
        driver_problem = f"the NVIDIA driver cannot be read: {error}"
    last_index = max([-1, *card_problems, *(use.gpu.index or 0 for use in uses)])
    try:
        uses += read_sysfs_gpus(drm or get_gpu_root() / "sys/class/drm", last_index + 1)
    except Exception:
        logger.exception("detecting AMD and Intel GPUs")
    return GpuReading(tuple(uses), driver_problem, tuple(card_problems.values()))


def list_gpu_uses(library: Any = None, drm: Path | None = None) -> tuple[GpuUse, ...]:
    """Return every GPU that answers, with its use."""
    return read_gpus(library, drm).uses


class GpuProbe:
    """Measures the GPUs no more than needed: each question to NVIDIA's driver wakes its cards, and costs power."""

    def __init__(self, are_offered: Callable[[], bool]) -> None:
        self._are_offered = are_offered
        self._last: GpuReading | None = None

    def read(self, *, max_age_s: float = 0.0) -> GpuReading:
        """Return a new reading, or the last one if it is young enough or the cards are at rest."""
        if last := self._last:
            cards = [use.gpu for use in last.uses if use.gpu.vendor == NVIDIA]
            if cards and not self._are_offered():
                max_age_s = NUMBERS.gpu_unoffered_sample_s
            if time.monotonic() - last.taken_at < max_age_s:
                return last
            dedicated = [use.gpu for use in last.uses if not use.gpu.traits.integrated]
            if cards and all(map(_is_suspended, dedicated)):
                return replace(last, uses=tuple(GpuUse(use.gpu) for use in last.uses))
        self._last = reading = read_gpus()
        return reading


def _is_suspended(gpu: Gpu) -> bool:
    """Say whether the kernel has switched off a card that nothing uses, as laptops do."""
    device = get_gpu_root() / "sys/bus/pci/devices" / normalize_pci_address(gpu.pci_address)
    return read_kernel_file(device / "power/runtime_status") == "suspended"


@dataclass(frozen=True, slots=True)
class GpuProcess:
    """The use of a GPU by one process. None means that the driver does not report the figure."""

    memory_bytes: int | None
    busy_percent: float | None = None


def read_nvidia_gpus(library: Any) -> tuple[list[GpuUse], dict[int, str]]:
    """Return the GPUs that answer, and the problems of the others by their indexes. Raise DriverError."""
    return call_driver(lambda: _query_gpus(library))


def read_gpu_processes(library: Any) -> dict[str, dict[int, GpuProcess]]:
    """Return the processes by GPU (its UUID) and process id. A GPU that does not list them is left out."""
    if is_wsl():  # its driver lists no program of Windows, and those of Linux by unreliable ids
        return {}
    try:
        return call_driver(lambda: _query_processes(library))
    except DriverError:
        return {}


def _query_gpus(library: Any) -> tuple[list[GpuUse], dict[int, str]]:
    uses, problems = list[GpuUse](), dict[int, str]()
    with _open_driver(library) as count:
        if count and _was_library_replaced():
            raise DriverError(NEEDS_RESTART)
        for index, handle, card in _list_devices(library, count, problems):
            with _record_problem(library, index, problems):
                uses.append(_read_device(library, index, handle, card))
    return uses, problems


def _query_processes(library: Any) -> dict[str, dict[int, GpuProcess]]:
    by_gpu = {}
    with _open_driver(library) as count:
        for _, handle, _ in _list_devices(library, count, {}):
            with suppress(library.NVMLError):
                loads = _read_process_loads(library, handle)
                by_gpu[_decode(library.nvmlDeviceGetUUID(handle))] = {
                    pid: GpuProcess(size, loads.get(pid, 0.0) if loads else None)
                    for pid, size in _read_process_memory(library, handle).items()
                }
    return by_gpu


@contextmanager
def _open_driver(library: Any) -> Iterator[int]:
    """Yield the number of cards."""
    try:
        library.nvmlInit()
    except library.NVMLError_LibraryNotFound:
        yield 0
        return
    except library.NVMLError as error:
        if getattr(error, "value", None) == VERSION_MISMATCH:
            raise DriverError(NEEDS_RESTART) from error
        raise DriverError(f"the NVIDIA driver is installed but does not answer: {error}") from error
    try:
        yield library.nvmlDeviceGetCount()
    finally:
        library.nvmlShutdown()


def _was_library_replaced() -> bool:
    """Say whether the driver was updated. This process still has the old library, but containers get the new one."""
    deleted = _DELETED_LIBRARY.search(read_kernel_file(Path("/proc/self/maps")))
    return deleted is not None and not Path(deleted[1]).exists()


@contextmanager
def _record_problem(library: Any, index: int, problems: dict[int, str]) -> Iterator[None]:
    try:
        yield
    except library.NVMLError as error:
        problems[index] = f"NVIDIA GPU {index} does not answer: {error}"


def _list_devices(library: Any, count: int, problems: dict[int, str]) -> list[tuple[int, Any, Any]]:
    """Return the index and handle of each GPU that programs can use, with the handle of its card.

    A card that is divided into slices (MIG) is used only through these. Their indexes follow those of all cards.
    """
    devices, next_index = [], count
    for index in range(count):
        with _record_problem(library, index, problems):
            card = library.nvmlDeviceGetHandleByIndex(index)
            is_divided, _pending = _query_optional(library, library.nvmlDeviceGetMigMode, card) or (
                False,
                False,
            )
            if not is_divided:
                devices.append((index, card, card))
                continue
            for number in range(library.nvmlDeviceGetMaxMigDeviceCount(card)):
                with suppress(library.NVMLError):  # there may be fewer
                    handle = library.nvmlDeviceGetMigDeviceHandleByIndex(card, number)
                    devices.append((next_index, handle, card))
                    next_index += 1
    return devices


def _read_device(library: Any, index: int, handle: Any, card: Any) -> GpuUse:
    processes = {} if is_wsl() else _query_optional(library, _read_process_memory, library, handle)
    size = used = 0
    with suppress(library.NVMLError_NotSupported):
        memory = library.nvmlDeviceGetMemoryInfo(handle)
        size, used = int(memory.total), max(0, int(memory.used) - _read_reserved_bytes(library, handle))
    if unified := not size:
        size, used = psutil.virtual_memory().total, sum(filter(None, (processes or {}).values()))
    try:
        pci_address = _decode(library.nvmlDeviceGetPciInfo(card).busId).lower()
    except library.NVMLError_NotSupported:
        pci_address = ""  # that of a Jetson is a part of the processor
    gpu = Gpu(
        index=index,
        vendor=NVIDIA,
        model=_decode(library.nvmlDeviceGetName(handle)),
        uuid=_decode(library.nvmlDeviceGetUUID(handle)),
        pci_address=pci_address,
        vram_bytes=size,
        unified=unified,
        traits=_read_traits(library, card, size),
    )
    rates = _query_optional(library, library.nvmlDeviceGetUtilizationRates, handle)  # slices have none
    return GpuUse(
        gpu,
        used,
        None if rates is None else float(rates.gpu),
        temperature_celsius=_query_optional(
            library, library.nvmlDeviceGetTemperature, card, library.NVML_TEMPERATURE_GPU
        ),
        power_watts=_convert_milliwatts(_query_optional(library, library.nvmlDeviceGetPowerUsage, card)),
        power_limit_watts=_convert_milliwatts(
            _query_optional(library, library.nvmlDeviceGetEnforcedPowerLimit, card)
        ),
        process_count=None if processes is None else len(processes),
        drives_screen=bool(_query_optional(library, library.nvmlDeviceGetDisplayActive, card)),
    )


def _read_reserved_bytes(library: Any, handle: Any) -> int:
    """Return the memory that the driver keeps for itself. Drivers before 510 do not tell it from that of programs."""
    memory = _query_optional(library, library.nvmlDeviceGetMemoryInfo, handle, library.nvmlMemory_v2)
    return 0 if memory is None else int(memory.reserved)


def _read_traits(library: Any, card: Any, memory_bytes: int) -> GpuTraits:
    cuda = _query_optional(library, library.nvmlSystemGetCudaDriverVersion)  # 12040 means 12.4
    capability = _query_optional(library, library.nvmlDeviceGetCudaComputeCapability, card)
    return GpuTraits(
        memory_bytes=memory_bytes,
        driver=_decode(_query_optional(library, library.nvmlSystemGetDriverVersion) or ""),
        cuda=f"{cuda // 1000}.{cuda % 1000 // 10}" if cuda else "",
        compute_capability=".".join(map(str, capability or ())),
    )


def _read_process_memory(library: Any, handle: Any) -> dict[int, int | None]:
    # With an old driver, the names without a version raise an error that is no NVMLError.
    computing = library.nvmlDeviceGetComputeRunningProcesses_v3(handle)
    try:
        drawing = library.nvmlDeviceGetGraphicsRunningProcesses_v3(handle)
    except library.NVMLError_NotSupported:
        drawing = []
    return {int(process.pid): process.usedGpuMemory for process in (*drawing, *computing)}


def _read_process_loads(library: Any, handle: Any) -> dict[int, float]:
    """Return the highest recent load of each process that had any."""
    since_us = int((time.time() - LOAD_WINDOW_S) * 1e6)
    loads: dict[int, float] = {}
    for sample in _query_optional(library, library.nvmlDeviceGetProcessUtilization, handle, since_us) or ():
        if sample.pid and sample.smUtil <= 100:  # the driver sometimes reports impossible loads
            loads[sample.pid] = max(loads.get(sample.pid, 0.0), float(sample.smUtil))
    return loads


def _query_optional(library: Any, query: Callable[..., Any], *arguments: object) -> Any:
    """Return the driver's answer; None if this card or this version of the driver has none."""
    try:
        return query(*arguments)
    except library.NVMLError:
        return None


def _convert_milliwatts(milliwatts: int | None) -> float | None:
    return None if milliwatts is None else milliwatts / 1_000


def _decode(value: bytes | str) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)
