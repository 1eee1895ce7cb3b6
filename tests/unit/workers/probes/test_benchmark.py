"""The built-in measurements on this machine, with tools that are absent or that fail, and a GPU stand-in."""

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from node.profile.rules import benchmark
from node.profile.rules.benchmark import FIGURE_LABELS
from workers.probes import gpu_copies
from workers.probes.benchmark import benchmark_machine

pytestmark = pytest.mark.ci


class NvmlError(Exception):
    pass


def nvml(count: int = 1, **changes: Any) -> Any:
    functions = {
        "NVMLError": NvmlError,
        "NVML_CLOCK_MEM": 2,
        "nvmlInit": lambda: None,
        "nvmlShutdown": lambda: None,
        "nvmlDeviceGetCount": lambda: count,
        "nvmlDeviceGetHandleByIndex": lambda index: index,
        "nvmlDeviceGetUUID": lambda handle: "GPU-00000000-0000-0000-0000-000000000000",
        "nvmlDeviceGetMaxClockInfo": lambda handle, kind: 1_215,
        "nvmlDeviceGetMemoryBusWidth": lambda handle: 5_120,
    }
    return SimpleNamespace(**functions | changes)


def test_the_files_of_a_killed_benchmark_are_deleted_by_the_next(tmp_path: Path) -> None:
    for name in ("benchmark-killed", "benchmark-running", "volumes"):
        (tmp_path / name).mkdir()
        if name != "benchmark-running":
            os.utime(tmp_path / name, (0, 0))
    benchmark_machine(tmp_path, 0.2, 1, search="", gpu_library=nvml(0))
    assert {path.name for path in tmp_path.iterdir()} == {"benchmark-running", "volumes"}


@pytest.mark.parametrize("tools", ["absent", "broken"])
def test_every_benchmark_figure_has_a_value_and_method(tmp_path: Path, tools: str) -> None:
    if tools == "broken":
        for name in ("sysbench", "fio"):
            (tmp_path / name).write_text("#!/bin/sh\nexit 1\n")
            (tmp_path / name).chmod(0o755)
    found = benchmark_machine(tmp_path / "not" / "yet", 1.1, 2, search=str(tmp_path), gpu_library=nvml())
    assert set(found) == set(FIGURE_LABELS)
    for name, item in found.items():
        assert item.get("value", 0) > 0, (name, item)
        if name != "gpu_memory":
            assert item["method"].startswith("built-in"), name
    # An A100's 1,215 MHz and 5,120 bits.
    assert found["gpu_memory"]["value"] == pytest.approx(1.555e12, rel=0.01)
    assert "nominal" in found["gpu_memory"]["method"]
    assert not list(tmp_path.glob("benchmark-*"))


def test_gpu_figure_is_omitted_without_a_gpu_and_an_error_if_unsupported(tmp_path: Path) -> None:
    def fails(*_: Any) -> None:
        raise NvmlError("not supported")

    quick = {"search": str(tmp_path)}
    # So little time is left where the machine is busy with something else.
    found = benchmark_machine(tmp_path, 1e-6, 1, gpu_library=nvml(0), **quick)
    assert "gpu_memory" not in found
    assert all(item.get("value", 0) > 0 for item in found.values()), found
    assert "gpu_memory" not in benchmark_machine(tmp_path, 0.2, 1, gpu_library=nvml(nvmlInit=fails), **quick)
    silent = benchmark_machine(tmp_path, 0.2, 1, gpu_library=nvml(nvmlDeviceGetMemoryBusWidth=fails), **quick)
    assert silent["gpu_memory"] == {"error": "not supported"}


def test_gpu_copy_output_is_parsed_as_bandwidth_or_rejected() -> None:
    read = benchmark.parse_gpu_copy_output('{"size_bytes": 1073741824, "copies": 1000, "seconds": 0.8}')
    assert read["value"] == pytest.approx(2 * (1 << 30) * 1000 / 0.8)
    assert "1024 MiB" in read["method"]
    for text in ("", "{}", "[]", '{"size_bytes": 1, "copies": 1, "seconds": 0}', "warning"):
        with pytest.raises(benchmark.BenchmarkOutputError):
            benchmark.parse_gpu_copy_output(text)


def test_gpu_benchmark_names_the_driver_part_that_failed(tmp_path: Path) -> None:
    with pytest.raises(gpu_copies.DriverError, match="no-such-driver"):
        gpu_copies.load_cuda_driver("no-such-driver.so")
    program = [sys.executable, "-I", gpu_copies.__file__, "0.1"]
    done = subprocess.run(program, capture_output=True, text=True, timeout=60, check=False)
    if done.returncode == 0:  # a machine with a GPU
        assert benchmark.parse_gpu_copy_output(done.stdout)["value"] > 1e9
    else:
        assert "cuda" in done.stderr.lower()
