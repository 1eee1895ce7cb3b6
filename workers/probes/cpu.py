"""Reads the properties of the CPU: model, vendor, architecture, cache, clock, and the cores this process may use."""

import os
import platform
from pathlib import Path

import psutil

from capabilities.rules.units import parse_binary_size
from node.machines.rules.resources import CpuTraits, normalize_architecture
from workers.probes import cgroup

_MODEL_KEYS = ("model name", "Processor", "cpu model", "Hardware")
_VENDORS = {"GenuineIntel": "Intel", "AuthenticAMD": "AMD", "0x41": "ARM", "0x61": "Apple"}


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
