"""Measures what executions use: the counters of their control groups, and the last measurement of their disks.

Reading a dozen small files for each execution takes a fraction of a millisecond, while an engine samples for seconds
to answer the same question. A process that may not read the files, or runs in another PID namespace, gets None and has
to ask the engine.
"""

import os
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from workers.executors.base import ExecutionStats


class DiskUsageCache:
    """The used disk space by execution. Each method is a single operation, so threads may share an instance."""

    def __init__(self) -> None:
        self._bytes: dict[str, int] = {}

    def record(self, execution_id: str, used: int) -> int:
        """Store a measurement and return it."""
        self._bytes[execution_id] = used
        return used

    def get_last(self, execution_id: str) -> int | None:
        """Return the last measurement, None before the first."""
        return self._bytes.get(execution_id)

    def forget(self, execution_id: str) -> None:
        self._bytes.pop(execution_id, None)


PROC: Final = Path("/proc")
UNLIMITED: Final = 1 << 60  # cgroup version 1 gives a number near 2^63 where there is no limit
PROCESSES_MAX: Final = 512
TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")


@dataclass(frozen=True, slots=True)
class CgroupMounts:
    """The mount points of control groups: of each version 1 controller, and of version 2."""

    legacy: Mapping[str, Path]
    unified: Path | None


@dataclass(frozen=True, slots=True)
class CgroupFolders:
    """The control groups of one execution: a folder for each controller in version 1, one folder in version 2."""

    legacy: Mapping[str, Path]
    unified: Path | None


def read_cgroup_mounts(mountinfo: Path = PROC / "self" / "mountinfo") -> CgroupMounts:
    """Return the mount points of control groups."""
    legacy: dict[str, Path] = {}
    unified: Path | None = None
    for line in mountinfo.read_text().splitlines():
        left, _, right = line.partition(" - ")
        kind, _, options = right.split(" ", 2)
        place = Path(left.split()[4])
        if kind == "cgroup2":
            unified = unified or place
        elif kind == "cgroup":
            for controller in options.split(","):
                legacy.setdefault(controller, place)
    return CgroupMounts(legacy, unified)


def find_cgroup_folders(
    pid: int, marker: str, cgroup_mounts: CgroupMounts, proc: Path = PROC
) -> CgroupFolders | None:
    """Return the control groups of the process; None when it is gone, or not in groups whose name holds `marker`.

    The marker proves that the pid does not belong to a new process. The path ends at the marker, because a process may
    have made groups below its own.
    """
    legacy: dict[str, Path] = {}
    unified: Path | None = None
    for line in _read_or_empty(proc / str(pid) / "cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        parts = Path(path).parts[1:]
        depth = next((index for index, part in enumerate(parts) if marker in part), None)
        if depth is None:
            continue
        inner = Path(*parts[: depth + 1])
        if not controllers and cgroup_mounts.unified is not None:
            unified = cgroup_mounts.unified / inner
        for controller in controllers.split(","):
            if controller in cgroup_mounts.legacy:
                legacy[controller] = cgroup_mounts.legacy[controller] / inner
    if "memory" in legacy:
        return CgroupFolders(legacy, None)
    return CgroupFolders({}, unified) if unified is not None and unified.is_dir() else None


def read_cgroup_stats(folders: CgroupFolders, proc: Path = PROC) -> ExecutionStats | None:
    """Return what the groups have used, without network and disk space; None when the groups are gone."""
    read = (
        _read_v1_counters(folders.legacy) if folders.unified is None else _read_v2_counters(folders.unified)
    )
    if read is None:
        return None
    processes = tuple(int(line) for line in read.pop("processes").split())
    counts = {name: int(text) for name, text in read.items() if text.isdigit()}
    io = (counts.get("read_bytes"), counts.get("written_bytes"))
    if folders.unified is None or None in io:
        # Version 1 does not count writes through the page cache; the counters of the processes do.
        io = _max_pairwise(io, _sum_process_io(processes, proc))
    limit = counts.get("ram_limit_bytes")
    cpu_ns = counts.get("cpu_ns")
    return ExecutionStats(
        read_ns=time.monotonic_ns(),
        cpu_ns=_sum_process_cpu_ns(processes, proc) if cpu_ns is None else cpu_ns,
        ram_used_bytes=max(0, counts.get("ram_bytes", 0) - counts.get("droppable_bytes", 0)),
        ram_cache_bytes=counts.get("cache_bytes", 0),
        ram_limit_bytes=limit if limit is not None and limit < UNLIMITED else None,
        read_bytes=io[0],
        written_bytes=io[1],
        pids=counts.get("pids", len(processes)),
        processes=processes,
    )


def read_network_counters(pid: int, proc: Path = PROC) -> tuple[int | None, int | None]:
    """Return the bytes received and sent in the network namespace of the process, without loopback."""
    received = sent = 0
    lines = _read_or_empty(proc / str(pid) / "net" / "dev").splitlines()[2:]
    for line in lines:
        name, _, figures = line.partition(":")
        columns = figures.split()
        if name.strip() != "lo" and len(columns) > 8:
            received += int(columns[0])
            sent += int(columns[8])
    return (received, sent) if lines else (None, None)


def _read_v1_counters(folders: Mapping[str, Path]) -> dict[str, str] | None:
    memory = folders["memory"]
    detail = _read_or_empty(memory / "memory.stat")
    processes = _read_or_none(memory / "cgroup.procs")
    if processes is None:
        return None
    lacking = Path("/nonexistent")
    account, disk, pids = (folders.get(name, lacking) for name in ("cpuacct", "blkio", "pids"))
    io = _read_or_empty(disk / "blkio.throttle.io_service_bytes_recursive")
    return {
        "processes": processes,
        "cpu_ns": _read_or_empty(account / "cpuacct.usage").strip(),
        "ram_bytes": _read_or_empty(memory / "memory.usage_in_bytes").strip(),
        "droppable_bytes": _find_value(detail, "total_inactive_file"),
        "cache_bytes": _find_value(detail, "total_active_file"),
        "ram_limit_bytes": _read_or_empty(memory / "memory.limit_in_bytes").strip(),
        "read_bytes": str(_sum_device_values(io, " Read ")),
        "written_bytes": str(_sum_device_values(io, " Write ")),
        "pids": _read_or_empty(pids / "pids.current").strip(),
    }


def _read_v2_counters(folder: Path) -> dict[str, str] | None:
    processes = _read_or_none(folder / "cgroup.procs")
    if processes is None:
        return None
    detail = _read_or_empty(folder / "memory.stat")
    microseconds = _find_value(_read_or_empty(folder / "cpu.stat"), "usage_usec")
    io = _read_or_none(folder / "io.stat")
    io_counters = (
        {}
        if io is None
        else {
            "read_bytes": str(_sum_device_values(io, "rbytes=")),
            "written_bytes": str(_sum_device_values(io, "wbytes=")),
        }
    )
    return io_counters | {
        "processes": processes,
        "cpu_ns": f"{microseconds}000" if microseconds else "",
        "ram_bytes": _read_or_empty(folder / "memory.current").strip(),
        "droppable_bytes": _find_value(detail, "inactive_file"),
        "cache_bytes": _find_value(detail, "active_file"),
        "ram_limit_bytes": _read_or_empty(folder / "memory.max").strip(),
        "pids": _read_or_empty(folder / "pids.current").strip(),
    }


def _sum_process_cpu_ns(processes: tuple[int, ...], proc: Path) -> int | None:
    """Return the CPU time of the processes and of their reaped children; less exact than the counter of a group."""
    ticks: int | None = None
    for pid in processes[:PROCESSES_MAX]:
        fields = _read_or_empty(proc / str(pid) / "stat").rpartition(")")[2].split()
        if len(fields) > 14:
            ticks = (ticks or 0) + sum(int(field) for field in fields[11:15])
    return None if ticks is None else ticks * 1_000_000_000 // TICKS_PER_S


def _sum_process_io(processes: tuple[int, ...], proc: Path) -> tuple[int | None, int | None]:
    """Return the bytes that the processes and their reaped children have read from and written to disks."""
    if len(processes) > PROCESSES_MAX:
        return None, None
    read: int | None = None
    written: int | None = None
    for pid in processes:
        text = _read_or_empty(proc / str(pid) / "io")
        if text:
            read = (read or 0) + int(_find_value(text, "read_bytes:") or 0)
            written = (written or 0) + int(_find_value(text, "write_bytes:") or 0)
    return read, written


def _max_pairwise(
    first: tuple[int | None, int | None], second: tuple[int | None, int | None]
) -> tuple[int | None, int | None]:
    def larger(a: int | None, b: int | None) -> int | None:
        return max((value for value in (a, b) if value is not None), default=None)

    return larger(first[0], second[0]), larger(first[1], second[1])


def _find_value(text: str, name: str) -> str:
    for line in text.splitlines():
        key, _, value = line.partition(" ")
        if key == name:
            return value.strip()
    return ""


def _sum_device_values(text: str, mark: str) -> int:
    """Add up the numbers that follow `mark`; each device has a line."""
    total = 0
    for line in text.splitlines():
        _, separator, rest = line.partition(mark)
        if separator:
            total += int(rest.split()[0])
    return total


def _read_or_empty(path: Path) -> str:
    return _read_or_none(path) or ""


def _read_or_none(path: Path) -> str | None:
    try:
        return path.read_text()
    except OSError:  # the file is gone, or this user may not read it
        return None
