"""The Docker Engine of the test machine, and images made without any registry."""

import io
import os
import tarfile
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from node.machines.rules.engines import EngineTraits
from tests.launcher.newer.running import ENGINE_VARIABLE, PODMAN
from tests.support.require import require

if TYPE_CHECKING:
    from docker import DockerClient

APPLETS = [
    "sh",
    "cat",
    "echo",
    "ls",
    "sleep",
    "true",
    "false",
    "env",
    "id",
    "pwd",
    "mkdir",
    "rm",
    "cp",
    "mv",
    "touch",
    "head",
    "tail",
    "grep",
    "sed",
    "awk",
    "wc",
    "date",
    "hostname",
    "ps",
    "kill",
    "nc",
    "wget",
    "httpd",
    "nslookup",
    "ping",
    "dd",
    "sync",
    "seq",
    "tr",
    "sort",
    "test",
    "stat",
    "df",
    "mount",
    "umount",
    "timeout",
    "yes",
    "printf",
    "expr",
    "tee",
    "od",
    "nproc",
    "free",
]


def get_traits(docker_client: DockerClient) -> EngineTraits:
    """Return what the engine of the tests can do."""
    return EngineTraits.from_engine_info(docker_client.version(), docker_client.info())


def is_podman() -> bool:
    """Say whether this is a run of `./dms test --engine podman`."""
    return os.environ.get(ENGINE_VARIABLE) == PODMAN


def skip_on_podman(why: str) -> pytest.MarkDecorator:
    """Leave a test out of `./dms test --engine podman`, because it shows something that only Docker has."""
    return pytest.mark.skipif(is_podman(), reason=f"Podman {why}")


def connect_to_engine() -> DockerClient:
    """Return a client of the engine that answers, or end the test with the reason."""
    import docker

    require("docker")
    return docker.from_env(timeout=60)


def make_busybox_tar() -> bytes:
    """Return a root file system: one static busybox and links to it."""
    program = Path(require("busybox")).resolve()
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for folder, mode in (
            ("bin", 0o755),
            ("etc", 0o755),
            ("tmp", 0o1777),
            ("proc", 0o555),
            ("sys", 0o555),
            ("dev", 0o755),
        ):
            entry = tarfile.TarInfo(folder)
            entry.type, entry.mode = tarfile.DIRTYPE, mode
            tar.addfile(entry)
        entry = tarfile.TarInfo("bin/busybox")
        entry.mode, entry.size = 0o755, program.stat().st_size
        with program.open("rb") as file:
            tar.addfile(entry, file)
        for name in APPLETS:
            entry = tarfile.TarInfo(f"bin/{name}")
            entry.type, entry.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(entry)
        for name, text in (
            ("etc/passwd", "root:x:0:0:root:/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n"),
            ("etc/group", "root:x:0:\n"),
        ):
            entry = tarfile.TarInfo(name)
            entry.mode, entry.size = 0o644, len(text)
            tar.addfile(entry, io.BytesIO(text.encode()))
    return buffer.getvalue()
