"""Measures the hardware of the machine and its use, within the limits of this process's control groups."""

import os
import platform
import socket
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil

from capabilities.config.numbers import NUMBERS
from capabilities.rules.full_disk import find_engine_root
from capabilities.rules.units import parse_binary_size
from node.machines.rules.hardware import HardwareDocument, HardwareFacts, MachineUsage, UsageDocument
from node.machines.rules.resources import CpuTraits, normalize_architecture
from node.outside import Interface
from node.profile.rules.benchmark import Figure
from workers.probes import cgroup, gpu, screen, wsl
from workers.probes.benchmark import benchmark_machine
from workers.probes.network import detect_own_address, is_port_busy

CPU_WINDOW_S = 1.0

_MODEL_KEYS = ("model name", "Processor", "cpu model", "Hardware")
_VENDORS = {"GenuineIntel": "Intel", "AuthenticAMD": "AMD", "0x41": "ARM", "0x61": "Apple"}


class MachineProbe:
    """Examines this machine. `work` is the folder for workloads and volumes.

    Containers and images are in the folder of the container engine, which may be on another disk. The one with less
    free space then counts, because workloads write to both.
    """

    def __init__(self, work: Path, offers_gpus: Callable[[], bool] = lambda: True) -> None:
        self.work = work
        self._gpus = gpu.GpuProbe(offers_gpus)
        self._lock = threading.Lock()
        self._before = psutil.cpu_times()
        self._before_at = time.monotonic()
        self._percent = psutil.cpu_percent(interval=None)

    def hardware(self) -> HardwareDocument:
        """Return the facts (`HardwareFacts.document()`)."""
        total = psutil.virtual_memory().total
        memory = min(total, cgroup.read_memory_limit_bytes() or total)
        cores = count_usable_centicores()
        reading = self._gpus.read(max_age_s=2 * NUMBERS.usage_sample_s)  # that of the last `usage`
        notes = list(reading.card_problems)
        if memory < total:
            notes.append(f"a cgroup limits memory to {memory} of {total} bytes")
        if cores < (psutil.cpu_count() or 1) * 100:
            notes.append(f"limits allow the node {cores / 100:g} of {psutil.cpu_count()} cores")
        root = find_engine_root(self.work.parent)
        if root and root.stat().st_dev != self._find_work_folder().stat().st_dev:
            notes.append(
                f"containers and images are on the disk of {root}, volumes on that of {self.work}: "
                "the one with less free space counts"
            )
        return HardwareFacts(
            hostname=socket.gethostname(),
            address=detect_own_address(),
            system=f"{platform.system()} {platform.release()}",
            cpu_centicores=cores,
            cpu=read_cpu_traits(),
            ram_bytes=memory,
            disk_bytes=self._read_disk_usage().total,
            gpus=tuple(use.gpu for use in reading.uses),
            gpu_driver_problem=reading.driver_problem,
            has_screen=screen.has_screen(reading.uses),
            is_wsl=wsl.is_wsl(),
            notes=tuple(notes),
        ).document()

    def benchmark(self, budget_s: float) -> dict[str, Figure]:
        """Measure the machine within the time (`node.profile.rules.benchmark.FIGURE_LABELS`)."""
        return benchmark_machine(self.work, budget_s, max(1, round(count_usable_centicores() / 100)))

    def interfaces(self) -> list[Interface]:
        """Return the network interfaces that are up (`node.outside.HardwareProbe.interfaces`)."""
        up = psutil.net_if_stats()
        kinds = (socket.AF_INET, socket.AF_INET6)
        return [
            {
                "name": name,
                "ip": [address.address.partition("%")[0] for address in addresses if address.family in kinds],
                "mac_address": next(
                    (address.address for address in addresses if address.family == psutil.AF_LINK), ""
                ),
            }
            for name, addresses in sorted(psutil.net_if_addrs().items())
            if name in up and up[name].isup
        ]

    def usage(self) -> UsageDocument:
        """Return the current use (`MachineUsage.document()`). The CPU figure is the mean since the last call."""
        memory = psutil.virtual_memory()
        disk = self._read_disk_usage()
        size, used = memory.total, memory.total - memory.available
        limit = cgroup.read_memory_limit_bytes()
        if limit is not None and limit < size:
            # The free memory is the lesser of what the group's limit leaves and what the machine has.
            free_bytes = min(limit - (cgroup.read_memory_used_bytes() or 0), memory.available)
            size, used = limit, limit - max(0, free_bytes)
        return MachineUsage(
            cpu_percent=self._measure_cpu_percent(),
            cpu_centicores=count_usable_centicores(),
            ram_bytes=size,
            ram_used_bytes=used,
            disk_bytes=disk.total,
            disk_used_bytes=disk.used,
            disk_free_bytes=disk.free,
            gpus=self._gpus.read().uses,
        ).document()

    def is_port_busy(self, port: int) -> bool:
        """Say whether something on the host uses `port`."""
        return is_port_busy(port)

    def _read_disk_usage(self) -> Any:
        """Return the use of the disk that counts."""
        places = [self._find_work_folder()]
        if root := find_engine_root(self.work.parent):
            places.append(root)
        return min((psutil.disk_usage(str(place)) for place in places), key=lambda disk: disk.free)

    def _find_work_folder(self) -> Path:
        """Return the folder for workloads, or its nearest existing parent."""
        return next(path for path in (self.work, *self.work.parents) if path.exists())

    def _measure_cpu_percent(self) -> float:
        """Return how busy all cores were since the last call. Within `CPU_WINDOW_S`, repeat the last answer."""
        with self._lock:
            now = time.monotonic()
            if now - self._before_at < CPU_WINDOW_S:
                return self._percent
            times = psutil.cpu_times()
            busy = _sum_busy_time(times) - _sum_busy_time(self._before)
            total = sum(times) - sum(self._before)
            # The time spent waiting for disks may decrease (proc_stat(5)), which could push the result beyond 100 %.
            self._percent = min(100.0, max(0.0, round(100 * busy / total, 2))) if total > 0 else self._percent
            self._before, self._before_at = times, now
            return self._percent


def _sum_busy_time(times: Any) -> float:
    idle = times.idle + getattr(times, "iowait", 0.0)
    # The times of guests are already included in `user` and `nice`.
    guests = getattr(times, "guest", 0.0) + getattr(times, "guest_nice", 0.0)
    return float(sum(times) - idle - guests)


def count_usable_centicores() -> int:
    """Return the cores that this process may use, in centicores: those of its CPU affinity, or its quota if lower."""
    online = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else psutil.cpu_count() or 1
    limit = cgroup.read_cpu_limit_centicores()
    return min(online * 100, limit) if limit else online * 100


def read_cpu_traits(
    cpuinfo: Path = Path("/proc/cpuinfo"), devices: Path = Path("/sys/devices/system/cpu")
) -> CpuTraits:
    """Return the properties of the CPU. Unknown ones stay empty."""
    info = _read_cpuinfo(cpuinfo)
    model = next((info[key] for key in _MODEL_KEYS if info.get(key)), platform.processor())
    vendor = info.get("vendor_id") or info.get("CPU implementer", "")
    return CpuTraits(
        architectures=frozenset({normalize_architecture(platform.machine())}),
        vendors=frozenset({_VENDORS.get(vendor, vendor)}) if vendor else frozenset(),
        models=frozenset({model}) if model else frozenset(),
        clock_hz=_read_clock_hz(info),
        threads=psutil.cpu_count(logical=True) or 0,
        cache_bytes=_read_cache_bytes(info, devices),
    )


def _read_cpuinfo(path: Path) -> dict[str, str]:
    """Return the entries of the first processor."""
    try:
        first = path.read_text().split("\n\n", 1)[0]
    except OSError:
        return {}
    pairs = (line.partition(":") for line in first.splitlines())
    return {key.strip(): value.strip() for key, _, value in pairs if value.strip()}


def _read_clock_hz(info: dict[str, str]) -> int:
    try:
        frequency = psutil.cpu_freq()
    except OSError, NotImplementedError, RuntimeError:  # psutil on machines without cpufreq
        frequency = None
    if frequency is not None and (frequency.max or frequency.current):
        return round((frequency.max or frequency.current) * 1_000_000)
    megahertz = info.get("cpu MHz", "")
    return round(float(megahertz) * 1_000_000) if megahertz else 0


def _read_cache_bytes(info: dict[str, str], devices: Path) -> int:
    """Return the size of the first core's largest cache."""
    sizes = [file.read_text() for file in devices.glob("cpu0/cache/index*/size")]
    return max(parse_binary_size(size) or 0 for size in sizes or [info.get("cache size", "")])
