"""Measures the machine within a limited time, with sysbench and fio if they are installed, else with built-in loops.

The name of a built-in figure says that it is built-in, because it can only be compared with other built-in figures.
"""

from __future__ import annotations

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

from node.capability.rules import benchmark
from node.capability.rules.benchmark import BenchmarkOutputError, Figure, build_benchmark_figure
from node.workers.stopping import raise_if_stopping
from workers.probes import gpu_copies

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


def measure(
    work: Path, budget_s: float, cores: int, search: str | None = None, gpu_library: Any = None
) -> Figures:
    """Return the figures. A figure that cannot be measured is `{"error": reason}`. `search` is a PATH for the tools."""
    part = budget_s / PARTS
    sysbench, fio = shutil.which("sysbench", path=search), shutil.which("fio", path=search)
    found: Figures = {}
    for count, name in ((1, "cpu_single"), (cores, "cpu_all")):
        found[name] = _first(
            sysbench and (lambda count=count: _sysbench_cpu(str(sysbench), count, part)),
            lambda count=count: _loops(count, part),
        )
    found["memory"] = _first(
        sysbench and (lambda: _sysbench_memory(str(sysbench), part)), lambda: _copies(part)
    )
    _clear(work)
    with tempfile.TemporaryDirectory(prefix=FOLDER, dir=_place(work)) as folder:
        found |= _disk(Path(folder), fio, part)
    found["loopback"] = _first(None, lambda: _loopback(part))
    return found | _gpu(part, gpu_library)


def _clear(work: Path) -> None:
    """Delete the files of benchmarks whose worker was killed."""
    for folder in work.glob(f"{FOLDER}*/"):
        with suppress(FileNotFoundError):
            if folder.stat().st_mtime < time.time() - LEFT_S:
                shutil.rmtree(folder, ignore_errors=True)


def _place(work: Path) -> Path:
    while not work.exists():
        work = work.parent
    return work


def _first(*ways: Any) -> Figure:
    """Return the figure of the first way that works, or the last error when none does."""
    fault = "this machine has no tool to measure it"
    for way in ways:
        if not way:
            continue
        raise_if_stopping()
        try:
            done: Figure = way()
            return done
        except (OSError, subprocess.SubprocessError, BenchmarkOutputError) as error:
            logger.warning("benchmark: %s", error)
            fault = str(error)
    return {"error": fault[:200]}


def _output(*command: str, timeout_s: float) -> str:
    return subprocess.run(command, capture_output=True, text=True, timeout=timeout_s, check=True).stdout


def _sysbench_cpu(tool: str, threads: int, part: float) -> Figure:
    seconds = str(max(1, int(part)))
    return benchmark.parse_sysbench_cpu(
        _output(tool, "cpu", f"--threads={threads}", f"--time={seconds}", "run", timeout_s=part * 3)
    )


def _sysbench_memory(tool: str, part: float) -> Figure:
    options = (f"--time={max(1, int(part))}", "--memory-block-size=1M", "--memory-total-size=100T")
    return benchmark.parse_sysbench_memory(_output(tool, "memory", *options, "run", timeout_s=part * 3))


def _loops(count: int, part: float) -> Figure:
    """Count loops in `count` processes, because threads of one Python would share a core."""
    command = [sys.executable, "-I", "-c", _LOOP, str(part)]
    running = [subprocess.Popen(command, stdout=subprocess.PIPE, text=True) for _ in range(count)]
    try:
        done = sum(int(process.communicate(timeout=part * 4 + LATE_S)[0] or 0) for process in running)
    except ValueError as error:
        raise BenchmarkOutputError(str(error)) from None
    finally:
        for process in running:
            if process.poll() is None:
                process.kill()
                process.wait()
    return build_benchmark_figure(
        done / part, "events/s", f"{BUILT_IN}: loops of 10,000 steps, {count} processes"
    )


def _timed(part: float, step: Callable[[], int]) -> float:
    """Repeat a step for `part` seconds, but at least once, and return the units that it did per second."""
    begin = time.perf_counter()
    done = 0
    while (taken := time.perf_counter() - begin) < part or not done:
        done += step()
    return done / taken


def _copies(part: float) -> Figure:
    source, target = bytearray(32 * BLOCK_BYTES), bytearray(32 * BLOCK_BYTES)

    def copy() -> int:
        target[:] = source
        return len(source)

    return build_benchmark_figure(_timed(part, copy), "bytes/s", f"{BUILT_IN}: copies of 32 MiB, one core")


def _disk(folder: Path, fio: str | None, part: float) -> Figures:
    names = ("disk_write", "disk_read", "disk_latency")
    if fio:
        try:
            return benchmark.parse_fio_output(_fio(fio, folder, part))
        except (OSError, subprocess.SubprocessError, BenchmarkOutputError) as error:
            logger.warning("benchmark: %s", error)
    ways = (_write, _read, _latency)
    return {
        name: _first(None, lambda way=way: way(folder, part)) for name, way in zip(names, ways, strict=True)
    }


def _fio(tool: str, folder: Path, part: float) -> str:
    shared = (
        f"--directory={folder}",
        f"--size={FILE_BYTES}",
        f"--runtime={max(1, int(part))}",
        "--time_based",
    )
    return _output(
        tool,
        "--output-format=json",
        *("--name=write", *shared, "--rw=write", "--bs=1M", "--end_fsync=1"),
        *("--name=read", *shared, "--stonewall", "--rw=read", "--bs=1M", "--invalidate=1"),
        *("--name=latency", *shared, "--stonewall", "--rw=randwrite", "--bs=4k", "--sync=1"),
        timeout_s=part * 8,
    )


def _write(folder: Path, part: float) -> Figure:
    block = os.urandom(BLOCK_BYTES)
    with (folder / "data").open("wb", buffering=0) as file:

        def write() -> int:
            file.seek(0)
            for _ in range(FILE_BYTES // BLOCK_BYTES):
                file.write(block)
            os.fsync(file.fileno())
            return FILE_BYTES

        return build_benchmark_figure(_timed(part, write), "bytes/s", f"{BUILT_IN}: 64 MiB and fsync")


def _read(folder: Path, part: float) -> Figure:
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
            _timed(part, read), "bytes/s", f"{BUILT_IN}: 64 MiB past the page cache"
        )


def _latency(folder: Path, part: float) -> Figure:
    block = os.urandom(4096)
    with (folder / "small").open("wb", buffering=0) as file:

        def write() -> int:
            file.write(block)
            os.fsync(file.fileno())
            return 1

        return build_benchmark_figure(1_000 / _timed(part, write), "ms", f"{BUILT_IN}: 4 KiB and fsync, mean")


def _loopback(part: float) -> Figure:
    block = bytes(BLOCK_BYTES)
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(part * 2 + LATE_S)

        def send() -> None:
            try:
                with socket.create_connection(server.getsockname(), timeout=part * 2 + LATE_S) as out:
                    end = time.perf_counter() + part
                    out.sendall(block)
                    while time.perf_counter() < end:
                        out.sendall(block)
            except OSError as error:
                logger.warning("benchmark: loopback: %s", error)

        sender = threading.Thread(target=send, name="benchmark-loopback", daemon=True)
        sender.start()
        inward, _ = server.accept()
        with inward:
            inward.settimeout(part * 2 + LATE_S)
            begin, done = time.perf_counter(), 0
            while count := len(inward.recv(BLOCK_BYTES)):
                done += count
            taken = time.perf_counter() - begin
        sender.join(part + LATE_S)
    return build_benchmark_figure(
        done / max(taken, 1e-6), "bytes/s", f"{BUILT_IN}: one TCP connection over 127.0.0.1"
    )


def _gpu(part: float, library: Any = None) -> Figures:
    """Return how fast the first NVIDIA GPU copies within its memory, or nothing without such a GPU.

    If it cannot be measured, return the nominal bandwidth from the clock and the bus of its memory, named as such.
    """
    library = library or import_module("pynvml")
    try:
        library.nvmlInit()
    except library.NVMLError:
        return {}
    try:
        if not library.nvmlDeviceGetCount():
            return {}
        handle = library.nvmlDeviceGetHandleByIndex(0)
        uuid = library.nvmlDeviceGetUUID(handle)
        name = uuid.decode() if isinstance(uuid, bytes) else str(uuid)
        return {"gpu_memory": _first(lambda: _gpu_copies(name, part), lambda: _gpu_nominal(library, handle))}
    except library.NVMLError as error:
        return {"gpu_memory": {"error": str(error)}}
    finally:
        library.nvmlShutdown()


def _gpu_copies(uuid: str, part: float) -> Figure:
    command = [sys.executable, "-I", gpu_copies.__file__, str(part)]
    # The first use of the driver may take seconds, because it initialises the GPU.
    done = subprocess.run(
        command,
        capture_output=True,
        text=True,
        timeout=part * 3 + GPU_SET_UP_S,
        env={**os.environ, "CUDA_VISIBLE_DEVICES": uuid},
        check=False,
    )
    if done.returncode:
        raise BenchmarkOutputError(f"the GPU cannot be measured: {done.stderr.strip()[-200:]}")
    return benchmark.parse_gpu_copy_output(done.stdout)


def _gpu_nominal(library: Any, handle: Any) -> Figure:
    clock = library.nvmlDeviceGetMaxClockInfo(handle, library.NVML_CLOCK_MEM)
    return benchmark.compute_nominal_gpu_bandwidth(clock, library.nvmlDeviceGetMemoryBusWidth(handle))
