"""Figures from the output of benchmark tools, and a fingerprint of the hardware that they belong to."""

import hashlib
import json
import re
from collections.abc import Mapping
from typing import Final, TypedDict

VERSION: Final = 1
"""Version of the method. Raise it with each change: figures of two versions are not comparable."""

FIGURE_LABELS: Final = {
    "cpu_single": "CPU, one core",
    "cpu_all": "CPU, all cores",
    "memory": "memory bandwidth",
    "disk_write": "disk, writing",
    "disk_read": "disk, reading",
    "disk_latency": "disk, latency",
    "loopback": "network, loopback",
    "gpu_memory": "GPU memory bandwidth",
}
_EVENTS = re.compile(r"events per second:\s*([0-9.]+)")
_MEMORY = re.compile(r"\(\s*([0-9.]+)\s*MiB/sec\)")
_SYSBENCH = re.compile(r"^sysbench ([0-9][\w.]*)", re.M)


class Figure(TypedDict, total=False):
    """One result of a benchmark, or the `error` that has prevented it."""

    value: float
    unit: str
    method: str
    error: str


class BenchmarkOutputError(ValueError):
    """The output of a benchmark tool is not in the expected form."""


def build_benchmark_figure(value: float, unit: str, method: str) -> Figure:
    """Return a figure as JSON."""
    return {"value": round(value, 3), "unit": unit, "method": method}


def format_benchmark_figure(measurement: Figure) -> str:
    """Return a figure's value with its unit, as people read it."""
    if "value" not in measurement:
        return "-"
    value, unit = float(measurement["value"]), str(measurement["unit"])
    if unit == "bytes/s":
        return f"{value / (1 << 30):.2f} GiB/s"
    return f"{value:,.2f} {unit}"


def parse_sysbench_cpu(text: str) -> Figure:
    """Return the events per second of `sysbench cpu run`. Raises BenchmarkOutputError."""
    return build_benchmark_figure(_extract_number(_EVENTS, text), "events/s", _parse_sysbench_version(text))


def parse_sysbench_memory(text: str) -> Figure:
    """Return the bytes per second of `sysbench memory run`. Raises BenchmarkOutputError."""
    return build_benchmark_figure(
        _extract_number(_MEMORY, text) * (1 << 20), "bytes/s", _parse_sysbench_version(text)
    )


def _parse_sysbench_version(text: str) -> str:
    match = _SYSBENCH.search(text)
    return f"sysbench {match[1]}" if match else "sysbench"


def _extract_number(pattern: re.Pattern[str], text: str) -> float:
    match = pattern.search(text)
    if match is None:
        raise BenchmarkOutputError(f"no result in {text[:200]!r}")
    try:
        return float(match[1])
    except ValueError:
        raise BenchmarkOutputError(f"no number in {text[:200]!r}") from None


def parse_fio_output(text: str) -> dict[str, Figure]:
    """Return disk_write, disk_read and disk_latency of the jobs `write`, `read` and `latency`.

    Raises BenchmarkOutputError.
    """
    try:
        # Warnings may stand before the document.
        document = json.loads(text[text.index("{") :])
        method = str(document.get("fio version", "fio")).replace("fio-", "fio ")
        jobs = {job["jobname"]: job for job in document["jobs"]}
        return {
            "disk_write": build_benchmark_figure(
                float(jobs["write"]["write"]["bw_bytes"]), "bytes/s", method
            ),
            "disk_read": build_benchmark_figure(float(jobs["read"]["read"]["bw_bytes"]), "bytes/s", method),
            "disk_latency": build_benchmark_figure(
                float(jobs["latency"]["write"]["clat_ns"]["mean"]) / 1e6, "ms", method
            ),
        }
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise BenchmarkOutputError(f"no result of fio: {error}") from None


def parse_gpu_copy_output(text: str) -> Figure:
    """Return the bandwidth from the output of `workers.probes.gpu_copies`. Each copied byte counts twice: read and
    written.

    Raises BenchmarkOutputError.
    """
    try:
        report = json.loads(text)
        size, count, seconds = int(report["size_bytes"]), int(report["copies"]), float(report["seconds"])
        moved = 2 * size * count / seconds
    except (ValueError, KeyError, TypeError, ZeroDivisionError) as error:
        raise BenchmarkOutputError(f"no result of copies in the GPU's memory: {error!r}") from None
    return build_benchmark_figure(
        moved,
        "bytes/s",
        f"built-in (CUDA driver): copies of {size >> 20} MiB within the GPU's memory, read and written",
    )


def compute_nominal_gpu_bandwidth(clock_mhz: int, bus_bits: int) -> Figure:
    """Return the nominal bandwidth of a GPU's memory: two transfers a clock, over the width of its bus. The method
    names it as nominal, because nothing was measured."""
    return build_benchmark_figure(
        clock_mhz * 1e6 * 2 * bus_bits / 8, "bytes/s", "nominal (NVML: clock and bus width)"
    )


def compute_hardware_hash(facts: Mapping[str, object]) -> str:
    """Return a fingerprint of the hardware that the figures depend on. Names and times do not count."""
    relevant = {key: facts.get(key) for key in ("cpu", "ram", "disk", "gpus")}
    return hashlib.sha256(json.dumps(relevant, sort_keys=True, default=str).encode()).hexdigest()
