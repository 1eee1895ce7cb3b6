"""Builds the command line that makes a sandbox, with bubblewrap or with the programs of util-linux.

A sandbox sees the host's /usr, /bin, /lib and the like read-only. It has its own /etc, /proc, /dev and /tmp, and its
work folder at /work. The command runs as user 65534, has no network except the loopback and no kernel capabilities,
and cannot create user namespaces, unless bubblewrap is older than 0.8.
"""

import os
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Final

from workers.executors.process.scripts import INIT, MOUNTS

INNER_ID: Final = 65_534
SYSTEM_FOLDERS: Final = (
    "/usr",
    "/bin",
    "/sbin",
    "/lib",
    "/lib32",
    "/libx32",
    "/lib64",
    "/nix/store",
    "/gnu/store",
)
SHARED_SETTINGS: Final = (
    "/etc/alternatives",
    "/etc/ssl/certs",
    "/etc/ca-certificates",
    "/etc/pki/ca-trust",
    "/etc/pki/tls/certs",
    "/etc/ld.so.cache",
    "/etc/ld.so.conf",
    "/etc/ld.so.conf.d",
    "/etc/services",
    "/etc/protocols",
    "/etc/mime.types",
)
BACKENDS: Final = ("bwrap", "unshare")
TOOLS: Final[Mapping[str, tuple[str, ...]]] = {
    "bwrap": ("bwrap",),
    "unshare": ("unshare", "mount", "umount", "pivot_root", "setpriv"),
}
"""The programs that each back-end needs on PATH."""


@dataclass(frozen=True, slots=True)
class Bind:
    """A host path that is visible inside the sandbox.

    `source` is the path by which the sandbox program reaches it, and `flags` are options of mount(8).
    """

    source: str
    destination: str
    read_only: bool = True
    flags: str = "ro,nosuid,nodev"


@dataclass(frozen=True, slots=True, kw_only=True)
class SandboxSpec:
    """The content of a sandbox, and the command that it runs."""

    hostname: str
    binds: Sequence[Bind]
    command: Sequence[str]
    environment: Mapping[str, str]
    directory: str = "/work"
    root: str = ""
    links: Mapping[str, str] = field(default_factory=dict)
    # The limit of processes, where no control group sets it.
    max_processes: int = 0

    @property
    def first_process(self) -> list[str]:
        """Return the command of process 1.

        It sets the environment inside the sandbox, because the workload's variables must not reach the sandbox program.
        """
        pairs = [f"{name}={value}" for name, value in self.environment.items()]
        command = ["/usr/bin/env", "-i", *pairs, "/bin/sh", "-c", INIT, "dms", self.directory, *self.command]
        if self.max_processes:
            # Set inside the user namespace, the limit counts only the sandbox's processes (since Linux 5.14).
            return ["prlimit", f"--nproc={self.max_processes}", "--", *command]
        return command


def list_missing_tools(backend: str) -> list[str]:
    """Return the programs that the back-end needs and PATH lacks."""
    return [tool for tool in TOOLS[backend] if not _find_tool(tool)]


def _find_tool(tool: str) -> str | None:
    """Return the path of a program. pivot_root is in sbin, which users seldom have on PATH."""
    wanted = os.environ.get("PATH", os.defpath)
    return shutil.which(tool, path=f"{wanted}:/usr/sbin:/sbin" if tool == "pivot_root" else wanted)


def list_system_binds() -> tuple[list[Bind], dict[str, str]]:
    """Return the read-only folders of the host's system, and the links among them (name to target)."""
    binds, links = [], {}
    for name in SYSTEM_FOLDERS:
        path = Path(name)
        if path.is_symlink():
            links[name] = str(path.readlink())
        elif path.is_dir():
            binds.append(build_bind(name, name))
    return binds, links


def build_bind(path: str, destination: str, *, shown: str = "", read_only: bool = True) -> Bind:
    """Return the bind of the host path `path`, which the sandbox program reaches as `shown`, with its mount flags."""
    flags = ["ro" if read_only else "rw", "nosuid", "nodev"]
    if os.statvfs(path).f_flag & os.ST_NOEXEC:
        flags.append("noexec")
    return Bind(shown or path, destination, read_only, ",".join(flags))


def build_sandbox_command(backend: str, spec: SandboxSpec) -> list[str]:
    """Return the command line that makes the sandbox and runs its command."""
    program = _find_tool(backend)
    if program is None:
        raise FileNotFoundError(f"{backend} is not on PATH")
    return (_build_bwrap_command if backend == "bwrap" else _build_unshare_command)(program, spec)


def _build_bwrap_command(program: str, spec: SandboxSpec) -> list[str]:
    line = [program, "--unshare-user", "--unshare-pid", "--unshare-net", "--unshare-ipc", "--unshare-uts"]
    line += ["--unshare-cgroup-try", "--die-with-parent", "--as-pid-1", "--new-session"]
    if "--disable-userns" in _read_bwrap_help(program):
        line.append("--disable-userns")
    line += ["--uid", str(INNER_ID), "--gid", str(INNER_ID), "--hostname", spec.hostname]
    for name, target in spec.links.items():
        line += ["--symlink", target, name]
    line += ["--proc", "/proc", "--dev", "/dev", "--tmpfs", "/tmp", "--dir", "/run", "--dir", "/var"]
    line += ["--symlink", "/tmp", "/var/tmp"]
    for mount in spec.binds:
        line += ["--ro-bind" if mount.read_only else "--bind", mount.source, mount.destination]
    return [*line, "--remount-ro", "/", "--chdir", "/", "--", *spec.first_process]


def _build_unshare_command(program: str, spec: SandboxSpec) -> list[str]:
    line = [program, "--user", "--map-root-user", "--mount", "--pid", "--net", "--ipc", "--uts", "--cgroup"]
    line += ["--fork", "--kill-child", "--", "/bin/sh", "-c", MOUNTS, "dms", spec.root, spec.hostname]
    for name, target in spec.links.items():
        line += ["link", target, name]
    line += ["tmpfs", "/tmp", "folder", "/run", "folder", "/var", "link", "/tmp", "/var/tmp"]
    for mount in spec.binds:
        line += ["bind", mount.source, mount.destination, mount.flags]
    return [*line, "--", *spec.first_process]


@cache
def _read_bwrap_help(program: str) -> str:
    process = subprocess.run([program, "--help"], capture_output=True, text=True, timeout=10, check=False)
    return process.stdout + process.stderr
