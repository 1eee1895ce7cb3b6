"""Reads the limits that control groups set for this process, for a node that runs in a container itself."""

from pathlib import Path

ROOT = Path("/sys/fs/cgroup")
PROC = Path("/proc/self/cgroup")
UNLIMITED = 1 << 60  # cgroup version 1 gives a number near 2^63 where there is no limit


def read_cpu_limit_centicores(root: Path = ROOT, proc: Path = PROC) -> int | None:
    """Return the CPU quota in centicores, or None without one."""
    limits = []
    for folder in _list_group_folders("cpu", root, proc):
        if text := read_kernel_file(folder / "cpu.max"):
            quota, _, period = text.partition(" ")
        else:
            quota, period = (
                read_kernel_file(folder / "cpu.cfs_quota_us"),
                read_kernel_file(folder / "cpu.cfs_period_us"),
            )
        if quota.isdigit() and period.isdigit() and int(quota) > 0 and int(period) > 0:
            limits.append(int(quota) * 100 // int(period))
    return min(limits, default=None)


def read_memory_limit_bytes(root: Path = ROOT, proc: Path = PROC) -> int | None:
    """Return the memory limit in bytes, or None without one."""
    limits = [
        int(text)
        for folder, text in _read_memory_limits(root, proc)
        if text.isdigit() and int(text) < UNLIMITED
    ]
    return min(limits, default=None)


def read_memory_used_bytes(root: Path = ROOT, proc: Path = PROC) -> int | None:
    """Return the memory used by the group with the lowest limit, without the page cache; None without a limit."""
    limited = [(int(text), folder) for folder, text in _read_memory_limits(root, proc) if text.isdigit()]
    limited = [pair for pair in limited if pair[0] < UNLIMITED]
    if not limited:
        return None
    folder = min(limited)[1]
    used = read_kernel_file(folder / "memory.current") or read_kernel_file(folder / "memory.usage_in_bytes")
    stat = dict(
        line.split(maxsplit=1)
        for line in read_kernel_file(folder / "memory.stat").splitlines()
        if " " in line
    )
    # Version 1 uses separate names for the counters that include the groups below.
    cache = sum(
        int(stat.get(f"total_{name}", stat.get(name, "0"))) for name in ("inactive_file", "active_file")
    )
    return max(0, int(used) - cache) if used.isdigit() else None


def _read_memory_limits(root: Path, proc: Path) -> list[tuple[Path, str]]:
    return [
        (
            folder,
            read_kernel_file(folder / "memory.max") or read_kernel_file(folder / "memory.limit_in_bytes"),
        )
        for folder in _list_group_folders("memory", root, proc)
    ]


def _list_group_folders(controller: str, root: Path, proc: Path) -> list[Path]:
    """Return the group of this process and all groups above it, in hierarchies of versions 1 and 2."""
    folders: list[Path] = []
    for line in read_kernel_file(proc).splitlines():
        number, controllers, path = line.split(":", 2)
        if number == "0":
            base = root
        elif controller in controllers.split(","):
            base = root / controller
        else:
            continue
        group = base / path.lstrip("/")
        folders += [group, *(parent for parent in group.parents if parent.is_relative_to(base))]
    return folders


def read_kernel_file(path: Path) -> str:
    """Return the text of a kernel file, which is empty when it cannot be read."""
    try:
        return path.read_text().strip()
    except OSError:
        return ""
