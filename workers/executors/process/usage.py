"""Measures what sandboxes use, from their control groups or else from /proc."""

from __future__ import annotations

import time
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from workers.executors import procfs, usage
from workers.executors.base import Stats
from workers.executors.process.shim import processes
from workers.executors.process.state import Folder
from workers.executors.usage import Disks


def read(root: Path, names: Iterable[str], disks: Disks) -> dict[str, Stats]:
    """Return what each running sandbox of `names` uses. Network figures are 0, as a sandbox has only a loopback."""
    where = usage.mounts()
    found = {}
    for name in names:
        folder = Folder.of(root, name)
        request = folder.request
        procs = str(request.get("groups", {}).get("procs", ""))
        if request and not procs and (pids := folder.pids()):
            found[name] = Stats(
                read_ns=time.monotonic_ns(),
                cpu_ns=procfs.measure_cpu_ns(pids),
                ram_used_bytes=procfs.measure_memory(pids),
                ram_limit_bytes=request["limits"]["ram_bytes"],
                rx_bytes=0,
                tx_bytes=0,
                disk_used_bytes=disks.last(name),
                pids=len(pids),
                processes=tuple(pids),
            )
        for pid in processes(procs)[:1]:
            folders = usage.folders_of(pid, name, where)
            told = usage.stats(folders) if folders else None
            if told is not None:
                found[name] = replace(told, rx_bytes=0, tx_bytes=0, disk_used_bytes=disks.last(name))
    return found
