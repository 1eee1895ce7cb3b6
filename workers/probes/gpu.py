"""Finds the machine's GPUs: those of NVIDIA through its management library, those of AMD and Intel through sysfs.

Most machines have no NVIDIA driver, so its absence is not an error. Each call looks for the library again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any

import psutil

from node.machine.rules.gpus import Gpu
from node.machine.rules.hardware import GpuUse
from workers.probes.cgroup import text_of

logger = logging.getLogger(__name__)

DRM = Path("/sys/class/drm")
SYSFS_VENDORS = {"0x1002": "AMD/ATI", "0x8086": "Intel"}


def gpus(library: Any = None, drm: Path = DRM) -> tuple[GpuUse, ...]:
    """Return every GPU with its use. Those of NVIDIA come first, and the indexes continue with the others.

    `library` replaces `pynvml` in tests.
    """
    found: list[GpuUse] = []
    # A broken driver must not hide the rest of the hardware.
    try:
        found += _nvidia(library)
    except Exception:
        logger.exception("detecting NVIDIA GPUs")
    try:
        found += _sysfs(drm, 1 + max((use.gpu.index or 0 for use in found), default=-1))
    except Exception:
        logger.exception("detecting AMD and Intel GPUs")
    return tuple(found)


def _nvidia(library: Any) -> Iterator[GpuUse]:
    library = library or import_module("pynvml")  # loaded late, because most processes never need it
    for index, handle, card in devices(library):
        try:
            yield _nvidia_device(library, index, handle, card)
        except library.NVMLError as error:
            logger.warning("NVIDIA GPU %d does not answer and is left out: %s", index, error)


def devices(library: Any) -> Iterator[tuple[int, Any, Any]]:
    """Yield the index and handle of each NVIDIA GPU that programs can use, with the handle of its card.

    A card that is divided into slices (MIG) is used only through these. Their indexes follow those of all cards.
    """
    try:
        library.nvmlInit()
    except library.NVMLError_LibraryNotFound:
        return
    except library.NVMLError as error:
        logger.warning("the NVIDIA driver is installed but does not answer: %s", error)
        return
    try:
        further = count = library.nvmlDeviceGetCount()
        for index in range(count):
            try:
                card = library.nvmlDeviceGetHandleByIndex(index)
            except library.NVMLError as error:
                logger.warning("NVIDIA GPU %d does not answer and is left out: %s", index, error)
                continue
            slices = _slices(library, card)
            if slices is None:
                yield index, card, card
            for handle in slices or ():
                yield further, handle, card
                further += 1
    finally:
        library.nvmlShutdown()


def _slices(library: Any, card: Any) -> list[Any] | None:
    """Return the handles of a card's slices, or None if it is not divided."""
    try:
        most = library.nvmlDeviceGetMaxMigDeviceCount(card)
    except library.NVMLError:
        return None  # a card or driver without this ability
    found = []
    for number in range(most):
        with suppress(library.NVMLError):  # there may be fewer
            found.append(library.nvmlDeviceGetMigDeviceHandleByIndex(card, number))
    return found if most else None


def _memory(library: Any, handle: Any) -> tuple[int, int, bool]:
    """Return the size of a GPU's memory, how much is used, and whether it is the machine's."""
    try:
        memory = library.nvmlDeviceGetMemoryInfo(handle)
        if memory.total:
            return int(memory.total), int(memory.used), False
    except library.NVMLError_NotSupported:
        pass
    try:
        processes = library.nvmlDeviceGetComputeRunningProcesses(handle)
    except library.NVMLError:
        processes = ()
    return psutil.virtual_memory().total, sum(one.usedGpuMemory or 0 for one in processes), True


def _nvidia_device(library: Any, index: int, handle: Any, card: Any) -> GpuUse:
    size, used, unified = _memory(library, handle)
    try:
        busy = float(library.nvmlDeviceGetUtilizationRates(handle).gpu)
    except library.NVMLError:
        busy = None  # some GPUs, and MIG parts of a GPU, do not report it
    try:
        pci_address = _text(library.nvmlDeviceGetPciInfo(card).busId).lower()
    except library.NVMLError_NotSupported:
        pci_address = ""  # that of a Jetson is a part of the processor
    gpu = Gpu(
        index=index,
        vendor="NVIDIA",
        model=_text(library.nvmlDeviceGetName(handle)),
        uuid=_text(library.nvmlDeviceGetUUID(handle)),
        pci_address=pci_address,
        vram_bytes=size,
        unified=unified,
    )
    return GpuUse(
        gpu,
        used,
        busy,
        temperature_celsius=_told(
            library, library.nvmlDeviceGetTemperature, card, library.NVML_TEMPERATURE_GPU
        ),
        power_watts=_told(library, library.nvmlDeviceGetPowerUsage, card, unit=1_000),
        power_limit_watts=_told(library, library.nvmlDeviceGetEnforcedPowerLimit, card, unit=1_000),
    )


def _told(library: Any, ask: Callable[..., int], *arguments: Any, unit: int = 1) -> float | None:
    """Return a figure of the driver, divided by `unit`; None if the card does not report it."""
    try:
        return ask(*arguments) / unit
    except library.NVMLError:
        return None


def _sysfs(drm: Path, first_index: int) -> list[GpuUse]:
    found: list[GpuUse] = []
    for card in sorted(drm.glob("card[0-9]*"), key=lambda path: (len(path.name), path.name)):
        device = card / "device"
        vendor = SYSFS_VENDORS.get(text_of(device / "vendor"))
        if vendor is None or "-" in card.name:  # card0-HDMI-A-1 is a connector
            continue
        busy = text_of(device / "gpu_busy_percent")
        gpu = Gpu(
            index=first_index + len(found),
            vendor=vendor,
            model=text_of(device / "product_name") or f"{vendor} {text_of(device / 'device')}".strip(),
            uuid=text_of(device / "unique_id"),
            pci_address=device.resolve().name.lower(),
            vram_bytes=_number(text_of(device / "mem_info_vram_total")),
        )
        used = _number(text_of(device / "mem_info_vram_used"))
        found.append(
            GpuUse(
                gpu,
                used,
                float(busy) if busy.isdigit() else None,
                temperature_celsius=_sensor(device, "temp1_input", 1_000),
                power_watts=_sensor(device, "power1_average", 1_000_000),
                power_limit_watts=_sensor(device, "power1_cap", 1_000_000),
            )
        )
    return found


def _sensor(device: Path, name: str, unit: int) -> float | None:
    """Return what a sensor of the card says, divided by `unit`; None if there is no such sensor."""
    texts = (text_of(folder / name) for folder in sorted((device / "hwmon").glob("hwmon*")))
    return next((int(text) / unit for text in texts if text.isdigit()), None)


def _number(text: str) -> int:
    return int(text) if text.isdigit() else 0


def _text(value: bytes | str) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)
