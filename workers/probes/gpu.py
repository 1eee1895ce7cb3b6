"""Finds the machine's GPUs: those of NVIDIA through its management library, those of AMD and Intel through sysfs."""

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from importlib import import_module
from pathlib import Path
from typing import Any

from capabilities.config.numbers import NUMBERS
from node.machines.rules.gpus import NVIDIA, Gpu, get_gpu_root, normalize_pci_address
from node.machines.rules.hardware import GpuUse
from workers.probes import gpu_nvidia
from workers.probes.cgroup import read_kernel_file
from workers.probes.gpu_driver import DriverError
from workers.probes.gpu_sysfs import read_sysfs_gpus

logger = logging.getLogger(__name__)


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
        uses, card_problems = gpu_nvidia.read_nvidia_gpus(library or import_module("pynvml"))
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
