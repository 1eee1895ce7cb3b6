"""Measures the machine within a limited time, with sysbench and fio if they are installed, else with built-in loops.

The name of a built-in figure says that it is built-in, because it can only be compared with other built-in figures.
"""

import logging
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any

from node.profile.rules import benchmark
from node.profile.rules.benchmark import BenchmarkOutputError, Figure, build_benchmark_figure
from node.workers.stopping import raise_if_stopping
from workers.probes import gpu_copies
from workers.probes.gpu_driver import DriverError, call_driver

logger = logging.getLogger(__name__)
Figures = dict[str, Figure]
# The total time is divided into so many parts, one for each figure, including starts and ends.
PARTS = 11
BLOCK_BYTES = 1 << 20
FILE_BYTES = 64 << 20
GPU_SET_UP_S = 20
# On a busy machine, a measurement may begin and end this much later.
LATE_S = 10
FOLDER = "benchmark-"
# No benchmark takes this long.
LEFT_S = 3_600
BUILT_IN = "built-in (Python)"
_LOOP = """
import sys, time
end = time.perf_counter() + float(sys.argv[1])
done = 0
while not done or time.perf_counter() < end:
    x = 0
    for i in range(10000):
        x = (x * 31 + i) & 0xFFFFFFFF
    done += 1
print(done)
"""


def benchmark_machine(
    work: Path, budget_s: float, cores: int, search: str | None = None, gpu_library: Any = None
) -> Figures:
    """Return the figures. A figure that cannot be measured is `{"error": reason}`. `search` is a PATH for the tools."""
    duration_s = budget_s / PARTS
    sysbench, fio = shutil.which("sysbench", path=search), shutil.which("fio", path=search)
    figures: Figures = {}
    for count, name in ((1, "cpu_single"), (cores, "cpu_all")):
        figures[name] = _try_methods(
            sysbench and (lambda count=count: _sysbench_cpu(str(sysbench), count, duration_s)),
            lambda count=count: _measure_cpu_loops(count, duration_s),
        )
    figures["memory"] = _try_methods(
        sysbench and (lambda: _sysbench_memory(str(sysbench), duration_s)),
        lambda: _measure_memory_copies(duration_s),
    )
    _remove_leftovers(work)
    with tempfile.TemporaryDirectory(prefix=FOLDER, dir=_find_existing_parent(work)) as folder:
        figures |= _measure_disk(Path(folder), fio, duration_s)
    figures["loopback"] = _try_methods(None, lambda: _measure_loopback(duration_s))
    return figures | _measure_gpu(duration_s, gpu_library)


def _remove_leftovers(work: Path) -> None:
    """Delete the files of benchmarks whose worker was killed."""
    for folder in work.glob(f"{FOLDER}*/"):
        with suppress(FileNotFoundError):
            if folder.stat().st_mtime < time.time() - LEFT_S:
                shutil.rmtree(folder, ignore_errors=True)


def _find_existing_parent(work: Path) -> Path:
    while not work.exists():
        work = work.parent
    return work


def _try_methods(*methods: Any) -> Figure:
    """Return the figure of the first way that works, or the last error when none does."""
    problem = "this machine has no tool to measure it"
    for method in methods:
        if not method:
            continue
        raise_if_stopping()
        try:
            measured: Figure = method()
            return measured
        except (OSError, subprocess.SubprocessError, BenchmarkOutputError) as error:
            logger.warning("benchmark: %s", error)
            problem = str(error)
    return {"error": problem[:200]}


def _run_tool(*command: str, timeout_s: float) -> str:
    return subprocess.run(command, capture_output=True, text=True, timeout=timeout_s, check=True).stdout


def _sysbench_cpu(tool: str, threads: int, duration_s: float) -> Figure:
    seconds = str(max(1, int(duration_s)))
    return benchmark.parse_sysbench_cpu(
        _run_tool(tool, "cpu", f"--threads={threads}", f"--time={seconds}", "run", timeout_s=duration_s * 3)
    )


def _sysbench_memory(tool: str, duration_s: float) -> Figure:
    options = (f"--time={max(1, int(duration_s))}", "--memory-block-size=1M", "--memory-total-size=100T")
    return benchmark.parse_sysbench_memory(
        _run_tool(tool, "memory", *options, "run", timeout_s=duration_s * 3)
    )


def _measure_cpu_loops(count: int, duration_s: float) -> Figure:
    """Count loops in `count` processes, because threads of one Python would share a core."""
    command = [sys.executable, "-I", "-c", _LOOP, str(duration_s)]
    running = [subprocess.Popen(command, stdout=subprocess.PIPE, text=True) for _ in range(count)]
    try:
        done = sum(int(process.communicate(timeout=duration_s * 4 + LATE_S)[0] or 0) for process in running)
    except ValueError as error:
        raise BenchmarkOutputError(str(error)) from None
    finally:
        for process in running:
            if process.poll() is None:
                process.kill()
                process.wait()
    return build_benchmark_figure(
        done / duration_s, "events/s", f"{BUILT_IN}: loops of 10,000 steps, {count} processes"
    )


def _measure_rate(duration_s: float, step: Callable[[], int]) -> float:
    """Repeat a step for `duration_s` seconds, but at least once, and return the units that it did per second."""
    begin = time.perf_counter()
    done = 0
    while (taken := time.perf_counter() - begin) < duration_s or not done:
        done += step()
    return done / taken


def _measure_memory_copies(duration_s: float) -> Figure:
    source, target = bytearray(32 * BLOCK_BYTES), bytearray(32 * BLOCK_BYTES)

    def copy() -> int:
        target[:] = source
        return len(source)

    return build_benchmark_figure(
        _measure_rate(duration_s, copy), "bytes/s", f"{BUILT_IN}: copies of 32 MiB, one core"
    )


def _measure_disk(folder: Path, fio: str | None, duration_s: float) -> Figures:
    names = ("disk_write", "disk_read", "disk_latency")
    if fio:
        try:
            return benchmark.parse_fio_output(_run_fio(fio, folder, duration_s))
        except (OSError, subprocess.SubprocessError, BenchmarkOutputError) as error:
            logger.warning("benchmark: %s", error)
    methods = (_measure_disk_write, _measure_disk_read, _measure_disk_latency)
    return {
        name: _try_methods(None, lambda way=method: way(folder, duration_s))
        for name, method in zip(names, methods, strict=True)
    }


def _run_fio(tool: str, folder: Path, duration_s: float) -> str:
    shared = (
        f"--directory={folder}",
        f"--size={FILE_BYTES}",
        f"--runtime={max(1, int(duration_s))}",
        "--time_based",
    )
    return _run_tool(
        tool,
        "--output-format=json",
        *("--name=write", *shared, "--rw=write", "--bs=1M", "--end_fsync=1"),
        *("--name=read", *shared, "--stonewall", "--rw=read", "--bs=1M", "--invalidate=1"),
        *("--name=latency", *shared, "--stonewall", "--rw=randwrite", "--bs=4k", "--sync=1"),
        timeout_s=duration_s * 8,
    )


def _measure_disk_write(folder: Path, duration_s: float) -> Figure:
    block = os.urandom(BLOCK_BYTES)
    with (folder / "data").open("wb", buffering=0) as file:

        def write() -> int:
            file.seek(0)
            for _ in range(FILE_BYTES // BLOCK_BYTES):
                file.write(block)
            os.fsync(file.fileno())
            return FILE_BYTES

        return build_benchmark_figure(
            _measure_rate(duration_s, write), "bytes/s", f"{BUILT_IN}: 64 MiB and fsync"
        )


def _measure_disk_read(folder: Path, duration_s: float) -> Figure:
    with (folder / "data").open("rb", buffering=0) as file:

        def read() -> int:
            # Drop the file from the page cache, whose speed is that of the memory.
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            file.seek(0)
            done = 0
            while chunk := file.read(BLOCK_BYTES):
                done += len(chunk)
            return max(1, done)

        return build_benchmark_figure(
            _measure_rate(duration_s, read), "bytes/s", f"{BUILT_IN}: 64 MiB past the page cache"
        )


def _measure_disk_latency(folder: Path, duration_s: float) -> Figure:
    block = os.urandom(4096)
    with (folder / "small").open("wb", buffering=0) as file:

        def write() -> int:
            file.write(block)
            os.fsync(file.fileno())
            return 1

        return build_benchmark_figure(
            1_000 / _measure_rate(duration_s, write), "ms", f"{BUILT_IN}: 4 KiB and fsync, mean"
        )


def _measure_loopback(duration_s: float) -> Figure:
    block = bytes(BLOCK_BYTES)
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(duration_s * 2 + LATE_S)

        def send() -> None:
            try:
                with socket.create_connection(server.getsockname(), timeout=duration_s * 2 + LATE_S) as out:
                    end = time.perf_counter() + duration_s
                    out.sendall(block)
                    while time.perf_counter() < end:
                        out.sendall(block)
            except OSError as error:
                logger.warning("benchmark: loopback: %s", error)

        sender = threading.Thread(target=send, name="benchmark-loopback", daemon=True)
        sender.start()
        inward, _ = server.accept()
        with inward:
            inward.settimeout(duration_s * 2 + LATE_S)
            begin, done = time.perf_counter(), 0
            while count := len(inward.recv(BLOCK_BYTES)):
                done += count
            taken = time.perf_counter() - begin
        sender.join(duration_s + LATE_S)
    return build_benchmark_figure(
        done / max(taken, 1e-6), "bytes/s", f"{BUILT_IN}: one TCP connection over 127.0.0.1"
    )


def _measure_gpu(duration_s: float, library: Any = None) -> Figures:
    """Return how fast the first NVIDIA GPU copies within its memory, or nothing without such a GPU.

    If it cannot be measured, return the nominal bandwidth from the clock and the bus of its memory, named as such.
    """
    library = library or import_module("pynvml")
    try:
        call_driver(library.nvmlInit)
    except DriverError as error:
        return {"gpu_memory": {"error": str(error)}}
    except library.NVMLError:
        return {}
    try:
        if not library.nvmlDeviceGetCount():
            return {}
        handle = library.nvmlDeviceGetHandleByIndex(0)
        uuid = library.nvmlDeviceGetUUID(handle)
        name = uuid.decode() if isinstance(uuid, bytes) else str(uuid)
        return {
            "gpu_memory": _try_methods(
                lambda: _measure_gpu_copies(name, duration_s),
                lambda: _read_nominal_bandwidth(library, handle),
            )
        }
    except library.NVMLError as error:
        return {"gpu_memory": {"error": str(error)}}
    finally:
        library.nvmlShutdown()


def _measure_gpu_copies(uuid: str, duration_s: float) -> Figure:
    command = [sys.executable, "-I", gpu_copies.__file__, str(duration_s)]
    # The first use of the driver may take seconds, because it initialises the GPU.
    done = subprocess.run(
        command,
        capture_output=True,
        text=True,
        timeout=duration_s * 3 + GPU_SET_UP_S,
        env={**os.environ, "CUDA_VISIBLE_DEVICES": uuid},
        check=False,
    )
    if done.returncode:
        raise BenchmarkOutputError(f"the GPU cannot be measured: {done.stderr.strip()[-200:]}")
    return benchmark.parse_gpu_copy_output(done.stdout)


def _read_nominal_bandwidth(library: Any, handle: Any) -> Figure:
    clock = library.nvmlDeviceGetMaxClockInfo(handle, library.NVML_CLOCK_MEM)
    return benchmark.compute_nominal_gpu_bandwidth(clock, library.nvmlDeviceGetMemoryBusWidth(handle))
