"""Finds and measures the processes of a sandbox that has no control group.

The sandbox's supervisor imports this file by its name, so it uses only the standard library.
"""

import os

_TMPFS_FOLDERS = ("tmp", "dev", "dev/shm")


def find_sandbox_pids(supervisor: int) -> list[int]:
    """Return the supervisor's living descendants, and the commands of terminals in their PID namespace."""
    children: dict[int, list[int]] = {}
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):  # noqa: PTH208
        fields = _read_stat(pid)
        # A process whose main thread has ended looks like a zombie while its other threads run.
        if fields and (fields[0] not in "ZX" or int(fields[17]) > 1):
            children.setdefault(int(fields[1]), []).append(pid)
    descendants = children.pop(supervisor, [])
    for pid in descendants:
        descendants.extend(children.pop(pid, ()))
    namespaces = set(map(_read_namespace, descendants)) - {"", _read_namespace(os.getpid())}
    joined = [pid for others in children.values() for pid in others if _read_namespace(pid) in namespaces]
    return descendants + joined


def measure_memory(pids: list[int]) -> int:
    """Return the bytes of memory and swap that the processes and their temporary files use, without the page cache."""
    private = shared = 0
    for pid in pids:
        for line in _read(pid, "smaps_rollup").splitlines():
            name, _, value = line.partition(":")
            if name in ("Pss_Anon", "SwapPss"):
                private += int(value.split()[0]) * 1024
            elif name == "Pss_Shmem":
                shared += int(value.split()[0]) * 1024
    # A mapped temporary file is part of both figures.
    return private + max(shared, _measure_tmpfs(pids))


def measure_cpu_ns(pids: list[int]) -> int:
    """Return the CPU time of the processes, and of the children that they have waited for."""
    ticks = sum(int(field) for pid in pids for field in _read_stat(pid)[11:15])
    return ticks * 1_000_000_000 // os.sysconf("SC_CLK_TCK")


def _measure_tmpfs(pids: list[int]) -> int:
    outside = ("", _read_namespace(os.getpid()))
    pid = next((pid for pid in pids if _read_namespace(pid) not in outside), None)
    if pid is None:
        return 0
    used_by_device = {}
    for folder in _TMPFS_FOLDERS:
        path = f"/proc/{pid}/root/{folder}"
        try:
            device, usage = os.stat(path).st_dev, os.statvfs(path)  # noqa: PTH116
            # Skip a volume mounted there, and the host's folders, which a sandbox sees while it is being set up.
            if device in _list_tmpfs_devices(pid) - _list_tmpfs_devices(os.getpid()):
                used_by_device[device] = (usage.f_blocks - usage.f_bfree) * usage.f_frsize
        except OSError:
            continue
    return sum(used_by_device.values())


def _list_tmpfs_devices(pid: int) -> set[int]:
    mounts = (line.split() for line in _read(pid, "mountinfo").split("\n") if " - tmpfs " in line)
    return {os.makedev(*map(int, fields[2].split(":"))) for fields in mounts}


def _read_namespace(pid: int) -> str:
    try:
        return os.readlink(f"/proc/{pid}/ns/pid")  # noqa: PTH115
    except OSError:
        return ""


def _read_stat(pid: int) -> list[str]:
    """Return the fields of proc_pid_stat(5) that follow the command's name."""
    return _read(pid, "stat").rpartition(")")[2].split()


def _read(pid: int, name: str) -> str:
    try:
        with open(f"/proc/{pid}/{name}", encoding="utf-8", errors="replace") as file:  # noqa: PTH123
            return file.read()
    except OSError:
        return ""
