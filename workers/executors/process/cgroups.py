"""Limits memory, processes and CPU of sandboxes with control groups, versions 1 and 2.

Each node has a group `dms-<hash>` with a group for each sandbox. For root, the node's group is at the top of each
hierarchy. An ordinary user needs a delegated part of version 2, which systemd provides for user services and scopes.

Version 2 limits the children of a group only while the group itself contains no process. systemd puts the processes of
a unit into the group that it delegates, so they are first moved into the child group `site`.
"""

import contextlib
import errno
import os
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from capabilities.rules.product import DMS
from workers.executors.process.shim import kill_all, read_cgroup_pids
from workers.executors.usage import read_cgroup_mounts

CPU_PERIOD_US: Final = 100_000
CONTROLLERS: Final = ("memory", "pids", "cpu")
NEEDED: Final = ("memory", "pids")
COUNTERS: Final = ("cpuacct", "blkio")
WEIGHT_MIN: Final = 2  # the least that both versions take
REMOVAL_S: Final = 5.0
# The processes of a delegated group move into this child; `DelegateSubgroup=` in deploy/dms.service names it, too.
SITE: Final = "site"
SITE_WEIGHT: Final = 1_000  # all sandboxes of a node together have 100
# Processes may start others in the old group while they are moved, so the move is repeated.
MOVES_MAX: Final = 10
DELEGATE: Final = (
    f"give the site control groups of its own: systemd-run --user --scope -p Delegate=yes {DMS} up"
)
ONLY_ROOT: Final = "use Docker instead: with control groups of version 1, only root can limit a sandbox"


class CgroupsUnavailableError(Exception):
    """This machine cannot limit memory or processes. The message says why."""


@dataclass(frozen=True, slots=True)
class SandboxCgroup:
    """The control groups of one sandbox: the folders of its controllers, and the files that its shim reads."""

    folders: tuple[Path, ...]
    memory: Path
    pids: Path
    unified: bool
    cpu_limited: bool

    @property
    def procs_files(self) -> list[str]:
        """Return the files to which a process writes its pid to join the groups."""
        return [str(folder / "cgroup.procs") for folder in self.folders]

    @property
    def files(self) -> dict[str, str]:
        """Return the files that list the processes and count out-of-memory kills and refused forks."""
        return {
            "procs": str(self.memory / "cgroup.procs"),
            "oom_events": str(self.memory / ("memory.events" if self.unified else "memory.oom_control")),
            "pids_events": str(self.pids / "pids.events"),
        }


def describe_cgroup_fix() -> str:
    """Return what helps where the groups of a sandbox cannot be created."""
    if os.geteuid() == 0:
        return "let the site write to /sys/fs/cgroup, with the controllers memory and pids; a container forbids that"
    return ONLY_ROOT if _is_legacy(read_cgroup_mounts().legacy) else DELEGATE


def _is_legacy(places: Mapping[str, Path]) -> bool:
    return all(name in places for name in NEEDED)


def remove_cgroups(folders: list[str] | tuple[Path, ...]) -> None:
    """Kill what is left in the groups and remove them. The last sandbox also removes the node's group."""
    deadline = time.monotonic() + REMOVAL_S
    for folder in map(Path, folders):
        kill_all(partial(read_cgroup_pids, str(folder / "cgroup.procs")))
        while True:
            try:
                folder.rmdir()
            except FileNotFoundError:
                break
            except OSError as error:
                # The group stays busy for an instant after its last process was killed.
                if error.errno != errno.EBUSY or time.monotonic() > deadline:
                    raise
                time.sleep(0.01)
            else:
                break
        with contextlib.suppress(OSError):  # another sandbox still uses the node's group
            folder.parent.rmdir()


class CgroupManager:
    """Creates the control groups of one node's sandboxes."""

    def __init__(self, node_hash: str) -> None:
        self.name = f"dms-{node_hash}"

    def create(
        self,
        execution: str,
        *,
        ram_bytes: int,
        pids: int,
        cpu_centicores: int,
        reserved_centicores: int = 0,
    ) -> SandboxCgroup:
        """Create the groups of an execution with their limits. CgroupsUnavailableError when that is impossible.

        Sandboxes share busy cores by `reserved_centicores`.
        """
        try:
            try:
                group = self._create(execution, ram_bytes, pids, cpu_centicores)
            except FileNotFoundError:
                # Another process has just removed the node's group together with its last sandbox.
                group = self._create(execution, ram_bytes, pids, cpu_centicores)
            if reserved_centicores:
                _set_cpu_weight(group, reserved_centicores)
            return group
        except OSError as error:
            self._discard(execution)
            detail = f"the control group cannot be created: {error.filename}: {error.strerror}"
            raise CgroupsUnavailableError(detail) from None

    def _discard(self, execution: str) -> None:
        """Remove the empty groups that a failed `create` has left."""
        cgroup_mounts = read_cgroup_mounts()
        for place in (
            *cgroup_mounts.legacy.values(),
            *(_list_ancestor_groups(cgroup_mounts.unified) if cgroup_mounts.unified else ()),
        ):
            for folder in (place / self.name / execution, place / self.name):
                with contextlib.suppress(OSError):  # it does not exist, or another sandbox uses it
                    folder.rmdir()

    def _create(self, execution: str, ram_bytes: int, pids: int, cpu_centicores: int) -> SandboxCgroup:
        cgroup_mounts = read_cgroup_mounts()
        if _is_legacy(cgroup_mounts.legacy):
            return self._create_legacy(cgroup_mounts.legacy, execution, ram_bytes, pids, cpu_centicores)
        if cgroup_mounts.unified:
            return self._create_unified(cgroup_mounts.unified, execution, ram_bytes, pids, cpu_centicores)
        raise CgroupsUnavailableError("the kernel offers no control groups for memory and processes")

    def _create_legacy(
        self, places: Mapping[str, Path], execution: str, ram_bytes: int, pids: int, cpu_centicores: int
    ) -> SandboxCgroup:
        folders = {name: places[name] / self.name / execution for name in CONTROLLERS if name in places}
        for folder in folders.values():
            folder.mkdir(parents=True, exist_ok=True)
        for name in COUNTERS:
            # These controllers limit nothing. Without them, the sandbox's use is only measured less exactly.
            with contextlib.suppress(OSError):
                if name in places:
                    counting = places[name] / self.name / execution
                    counting.mkdir(parents=True, exist_ok=True)
                    folders[name] = counting
        _write(folders["memory"] / "memory.limit_in_bytes", ram_bytes)
        swap = folders["memory"] / "memory.memsw.limit_in_bytes"
        if swap.exists():
            _write(swap, ram_bytes)
        _write(folders["pids"] / "pids.max", pids)
        if "cpu" in folders:
            _write(folders["cpu"] / "cpu.cfs_period_us", CPU_PERIOD_US)
            _write(folders["cpu"] / "cpu.cfs_quota_us", _compute_cpu_quota(cpu_centicores))
        return SandboxCgroup(
            folders=tuple(dict.fromkeys(folders.values())),
            memory=folders["memory"],
            pids=folders["pids"],
            unified=False,
            cpu_limited="cpu" in folders,
        )

    def _create_unified(
        self, mount: Path, execution: str, ram_bytes: int, pids: int, cpu_centicores: int
    ) -> SandboxCgroup:
        parent = self._ensure_unified_parent(mount)
        folder = parent / execution
        folder.mkdir(exist_ok=True)
        _write(folder / "memory.max", ram_bytes)
        if (folder / "memory.swap.max").exists():
            _write(folder / "memory.swap.max", 0)
        if (folder / "memory.oom.group").exists():
            _write(folder / "memory.oom.group", 1)
        _write(folder / "pids.max", pids)
        limited = (folder / "cpu.max").exists()
        if limited:
            _write(folder / "cpu.max", f"{_compute_cpu_quota(cpu_centicores)} {CPU_PERIOD_US}")
        return SandboxCgroup(folders=(folder,), memory=folder, pids=folder, unified=True, cpu_limited=limited)

    def _ensure_unified_parent(self, mount: Path) -> Path:
        """Return the node's group, in the highest place where it can be created and can set limits."""
        places = _list_ancestor_groups(mount)
        own = places[-1]
        refused = "no part of it is delegated to this user"
        for place in places:
            try:
                enable_child_limits(place, own)
                for weight in (place / SITE / "cpu.weight", place / SITE / "io.weight"):
                    if weight.exists():
                        _write(weight, SITE_WEIGHT)
                folder = place / self.name
                folder.mkdir(exist_ok=True)
                _enable_controllers(folder)
            except OSError as error:
                with contextlib.suppress(OSError):
                    (place / self.name).rmdir()
                if os.access(place, os.W_OK):
                    refused = f"{error.filename}: {error.strerror}"
                continue
            return folder
        raise CgroupsUnavailableError(f"cgroup version 2 cannot be used: {refused}")


def _list_ancestor_groups(mount: Path) -> list[Path]:
    """Return the groups of version 2 from the top down to this process's own."""
    own = mount / _read_own_group().lstrip("/")
    return [place for place in (*reversed(own.parents), own) if place.is_relative_to(mount)]


def enable_child_limits(place: Path, own: Path, needed: Sequence[str] = NEEDED) -> None:
    """Enable limits for the children of `place`. If it is this process's own group, move its processes down first."""
    try:
        _enable_controllers(place, needed)
    except OSError as error:
        if error.errno != errno.EBUSY or place != own:
            raise
        _move_down(own)
        _enable_controllers(place, needed)


def _move_down(own: Path) -> None:
    folder = own / SITE
    folder.mkdir(exist_ok=True)
    for _ in range(MOVES_MAX):
        processes = (own / "cgroup.procs").read_text().split()
        if not processes:
            return
        for pid in processes:
            try:
                _write(folder / "cgroup.procs", pid)
            except OSError as error:
                if error.errno != errno.ESRCH:  # ESRCH means that the process has ended meanwhile
                    raise


def _enable_controllers(folder: Path, needed: Sequence[str] = NEEDED) -> None:
    """Enable the limits for memory and processes in a group's children, and those for CPU and disk if available."""
    enabled = (folder / "cgroup.subtree_control").read_text().split()
    for controller in needed:
        if controller not in enabled:
            _write(folder / "cgroup.subtree_control", f"+{controller}")
    offered = (folder / "cgroup.controllers").read_text().split()
    for controller in ("cpu", "io"):
        if controller not in enabled and controller in offered:
            _write(folder / "cgroup.subtree_control", f"+{controller}")


def _set_cpu_weight(group: SandboxCgroup, centicores: int) -> None:
    for folder in group.folders:
        for name, value in (
            ("cpu.shares", centicores * 1024 // 100),
            ("cpu.weight", min(centicores, 10_000)),
        ):
            if (folder / name).exists():
                _write(folder / name, max(value, WEIGHT_MIN))


def _compute_cpu_quota(cpu_centicores: int) -> int:
    return max(1_000, cpu_centicores * CPU_PERIOD_US // 100)


def _write(path: Path, value: int | str) -> None:
    try:
        path.write_text(str(value))
    except OSError as error:
        # An error of a write does not name the file, so this adds it.
        raise OSError(error.errno, error.strerror, str(path)) from None


def _read_own_group() -> str:
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        if line.startswith("0::"):
            return line[3:]
    return "/"
