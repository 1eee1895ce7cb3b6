"""Measures what sandboxes use, from their control groups or else from /proc."""

import time
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from workers.executors import procfs, usage
from workers.executors.base import ExecutionStats
from workers.executors.process.shim import read_cgroup_pids
from workers.executors.process.state import ExecutionFolder
from workers.executors.usage import DiskUsageCache


def read_sandbox_stats(root: Path, names: Iterable[str], disks: DiskUsageCache) -> dict[str, ExecutionStats]:
    """Return what each running sandbox of `names` uses. Network figures are 0, as a sandbox has only a loopback."""
    cgroup_mounts = usage.read_cgroup_mounts()
    stats_by_name = {}
    for name in names:
        folder = ExecutionFolder.from_id(root, name)
        request = folder.request
        procs = str(request.get("groups", {}).get("procs", ""))
        if request and not procs and (pids := folder.list_pids()):
            stats_by_name[name] = ExecutionStats(
                read_ns=time.monotonic_ns(),
                cpu_ns=procfs.measure_cpu_ns(pids),
                ram_used_bytes=procfs.measure_memory(pids),
                ram_limit_bytes=request["limits"]["ram_bytes"],
                rx_bytes=0,
                tx_bytes=0,
                disk_used_bytes=disks.get_last(name),
                pids=len(pids),
                processes=tuple(pids),
            )
        for pid in read_cgroup_pids(procs)[:1]:
            folders = usage.find_cgroup_folders(pid, name, cgroup_mounts)
            stats = usage.read_cgroup_stats(folders) if folders else None
            if stats is not None:
                stats_by_name[name] = replace(
                    stats, rx_bytes=0, tx_bytes=0, disk_used_bytes=disks.get_last(name)
                )
    return stats_by_name
