"""Finds out how much of a GPU each allocation uses, by the processes that the driver names.

Where the driver has no figures for single processes, the load is that of the whole card, and the memory of the
allocation is None.
"""

from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from importlib import import_module
from typing import Any

import psutil

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules.usage import GpuPortion
from node.machines.rules.gpu_state import compute_desktop_bytes
from node.machines.rules.gpus import Gpu
from node.machines.rules.hardware import GpuUse
from workers.probes.gpu import GpuProcess, list_gpu_uses, read_gpu_processes

# A program that has opened a GPU uses more of its memory than this.
CONTEXT_MIN_BYTES = 64 << 20
# A browser can keep a card 70 % busy, and a game beside a training less. So only the name tells them apart.
DESKTOP_PROGRAMS = frozenset(
    {
        *("xorg", "xwayland", "gnome-shell", "kwin_wayland", "kwin_x11", "plasmashell"),
        *("cinnamon", "cosmic-comp", "hyprland", "sway", "xfwm4"),
        *(
            "firefox",
            "firefox-bin",
            "firefox-esr",
            "librewolf",
            "rdd process",
        ),  # the last decodes their videos
        *("brave", "chrome", "chromium", "chromium-browser", "msedge", "opera", "vivaldi-bin"),
        *("discord", "steamwebhelper", "mpv", "totem", "vlc"),
    }
)


@dataclass(frozen=True, slots=True)
class GpuSnapshot:
    """The state of all GPUs at one moment. `by_process` is by GPU (its UUID) and process id."""

    uses: Sequence[GpuUse]
    by_process: Mapping[str, Mapping[int, GpuProcess]] = field(default_factory=dict)

    def compute_portions(self, granted: Iterable[Gpu], processes: Iterable[int]) -> list[GpuPortion]:
        """Return for each granted GPU how much of it `processes` use."""
        use_by_identity = {use.gpu.identity: use for use in self.uses}
        own_pids = set(processes)
        portions: list[GpuPortion] = []
        for gpu in granted:
            use = use_by_identity.get(gpu.identity)
            if use is None:
                continue  # the GPU has vanished, or its driver does not report it
            gpu_processes = self.by_process.get(use.gpu.uuid)
            portions.append(
                {
                    "index": use.gpu.index,
                    "model": use.gpu.model,
                    "busy_percent": _sum_load(use, gpu_processes, own_pids),
                    "vram_used_bytes": _sum_memory(gpu_processes, own_pids),
                    "vram_used_by_all_bytes": use.vram_used_bytes,
                    "vram_granted_bytes": gpu.vram_bytes,
                }
            )
        return portions

    def find_cards_used_by_others(self, workload_pids: Set[int]) -> list[Gpu]:
        """Return the cards on which another program computes, plays or holds much memory. A video is no such use."""
        used = []
        for use in self.uses:
            gpu_processes = self.by_process.get(use.gpu.uuid, {})
            if any(
                pid not in workload_pids and _is_heavy_use(process, use.gpu) and _may_evict_guests(pid)
                for pid, process in gpu_processes.items()
            ):
                used.append(use.gpu)
        return used


def take_gpu_snapshot(library: Any = None) -> GpuSnapshot:
    """Return the present state of every GPU. `library` replaces `pynvml` in tests."""
    return GpuSnapshot(list_gpu_uses(library), read_gpu_processes(library or import_module("pynvml")))


def _is_heavy_use(process: GpuProcess, card: Gpu) -> bool:
    is_busy = (process.busy_percent or 0) >= NUMBERS.gpu_reclaim_percent
    return is_busy or (process.memory_bytes or 0) > compute_desktop_bytes(card)


def _may_evict_guests(pid: int) -> bool:
    """Say whether a process runs on this machine, and is not a desktop, a browser or a video player."""
    try:
        return psutil.Process(pid).name().lower() not in DESKTOP_PROGRAMS
    except psutil.Error:
        # /proc may hide other users' processes. In a container, the driver's ids do not exist at all.
        return psutil.pid_exists(pid)


def _sum_memory(gpu_processes: Mapping[int, GpuProcess] | None, pids: Set[int]) -> int | None:
    if gpu_processes is None or any(process.memory_bytes is None for process in gpu_processes.values()):
        return None
    return sum(process.memory_bytes or 0 for pid, process in gpu_processes.items() if pid in pids)


def _sum_load(use: GpuUse, gpu_processes: Mapping[int, GpuProcess] | None, pids: Set[int]) -> float | None:
    """Return the load of these processes, so that the desktop on a card does not keep work awake."""
    if not gpu_processes or not pids:
        is_unused_slice = (
            use.busy_percent is None and gpu_processes == {} and use.vram_used_bytes < CONTEXT_MIN_BYTES
        )
        return 0.0 if is_unused_slice else use.busy_percent
    loads = [process.busy_percent for pid, process in gpu_processes.items() if pid in pids]
    lacks_loads = any(process.busy_percent is None for process in gpu_processes.values())
    # In a container, the driver knows processes by other ids than this node does.
    if lacks_loads or not (loads or all(map(psutil.pid_exists, gpu_processes))):
        return use.busy_percent
    return min(100.0, sum(filter(None, loads)))
