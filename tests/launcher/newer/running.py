"""Runs Docker with the containerd image store, or Podman, beside the machine's own engine.

The engine has a network namespace without a way out, and a mount namespace with a /run of its own. A site that uses it
must run in the same network namespace: `NewerEngine.entered`.
"""

import json
import os
import resource
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from docker import APIClient
from docker.errors import DockerException

from capabilities.rules.refusal import Refusal
from dmsweb.launch.processes.logs import read_last_log_line
from tests.launcher.newer.programs import CONDA_FORGE, DEBIAN, install

DOCKER, PODMAN = "docker-28", "podman"
# Tests read from it which engine DOCKER_HOST names.
ENGINE_VARIABLE = "DMS_TEST_ENGINE"
START_TIMEOUT_S = 90.0
STOP_TIMEOUT_S = 30.0
# At every /version, Podman asks dpkg for the package of each helper. Ours are in none, and the search takes seconds.
PREPARE = """
ip link set lo up
mount --bind "$0/run" /run
for program in /usr/bin/dpkg /usr/bin/dpkg-query; do mount --bind /bin/false $program; done
exec "$@"
"""


@dataclass(frozen=True, slots=True)
class NewerEngine:
    """A running engine. `folder` has its data, its log `engine.log`, and `run`, which it sees as /run."""

    name: str
    folder: Path
    pid: int

    @property
    def address(self) -> str:
        """The value for DOCKER_HOST."""
        return f"unix://{self.folder}/engine.sock"

    @property
    def environment(self) -> dict[str, str]:
        """The variables that lead a program to this engine."""
        return {"DOCKER_HOST": self.address, ENGINE_VARIABLE: self.name}

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Use this engine and its network in the block: in this thread, and in all threads and programs it starts."""
        before = {name: os.environ.get(name) for name in self.environment}
        with (
            Path("/proc/thread-self/ns/net").open() as home,
            Path(f"/proc/{self.pid}/ns/net").open() as there,
        ):
            os.setns(there, os.CLONE_NEWNET)
            os.environ.update(self.environment)
            try:
                yield
            finally:
                os.setns(home, os.CLONE_NEWNET)
                for name, value in before.items():
                    os.environ.pop(name, None)
                    if value is not None:
                        os.environ[name] = value


@contextmanager
def newer_engine(name: str) -> Iterator[NewerEngine]:
    """Give a running, empty engine; it and all that it made are gone afterwards. It needs root. Raises Refusal."""
    if os.getuid() != 0:
        raise Refusal("cannot_start", f"only root can start {name}", hint="run the tests as root")
    install()
    folder = Path(tempfile.mkdtemp(prefix="dms-engine-"))
    folder.chmod(0o711)
    (folder / "run" / "cdi").mkdir(parents=True)
    command = {DOCKER: _docker, PODMAN: _podman}[name](folder)
    apart = ["setpriv", "--pdeathsig", "TERM", "unshare", "--net", "--mount", "--propagation", "slave"]
    with (folder / "engine.log").open("ab") as log:
        process = subprocess.Popen(
            [*apart, "sh", "-ec", PREPARE, str(folder), *command],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
            env={"PATH": f"{DEBIAN}/usr/sbin:{DEBIAN}/usr/bin:/usr/sbin:/usr/bin:/sbin:/bin"},
        )
    engine = NewerEngine(name, folder, process.pid)
    try:
        _wait_until_it_answers(engine, process)
        yield engine
    finally:
        _end(engine, process)


def _docker(folder: Path) -> list[str]:
    settings = {
        "data-root": str(folder / "data"),
        "hosts": [f"unix://{folder}/engine.sock"],
        "cgroup-parent": f"/{folder.name}",
        "exec-opts": ["native.cgroupdriver=cgroupfs"],
        "features": {"containerd-snapshotter": True, "cdi": True},
    }
    (folder / "docker.json").write_text(json.dumps(settings))
    return ["dockerd", "--config-file", str(folder / "docker.json")]


def _podman(folder: Path) -> list[str]:
    libraries = next(DEBIAN.glob("usr/lib/*/libc.so.6")).parent
    loader = next(libraries.glob("ld-linux*"))
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    _, processes = resource.getrlimit(resource.RLIMIT_NPROC)
    files = {
        "helpers/netavark": f"""#!/bin/sh
            exec "{loader}" --library-path "{libraries}" "{DEBIAN}/usr/lib/podman/netavark" "$@"
        """,
        "containers.conf": f"""
            [containers]
            seccomp_profile = "{CONDA_FORGE}/share/containers/seccomp.json"
            # A build would ask for more, which root cannot grant on every machine.
            default_ulimits = ["nofile={open_files}:{open_files}", "nproc={processes}:{processes}"]
            [network]
            network_backend = "netavark"
            firewall_driver = "iptables"
            network_config_dir = "{folder}/networks"
            [engine]
            cgroup_manager = "cgroupfs"
            events_logger = "file"
            lock_type = "file"
            # Each health check leaves two processes for so many seconds. The usual 300 would outlast the tests.
            exit_command_delay = 30
            runtime = "runc"
            conmon_path = ["{CONDA_FORGE}/bin/conmon"]
            helper_binaries_dir = ["{folder}/helpers", "{DEBIAN}/usr/lib/podman", "{DEBIAN}/usr/bin"]
            [engine.runtimes]
            runc = ["{CONDA_FORGE}/bin/runc"]
        """,
        # Docker, too, speaks plain HTTP with a registry on 127.0.0.1. The wildcard covers all ports.
        ".config/containers/registries.conf.d/tests.conf": """
            unqualified-search-registries = []
            registry = [{prefix = "*.0.0.1", insecure = true}]
        """,
        ".config/containers/policy.json": '{"default": [{"type": "insecureAcceptAnything"}]}',
    }
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    (folder / "helpers/netavark").chmod(0o755)
    return [
        "env",
        f"HOME={folder}",
        f"CONTAINERS_CONF={folder}/containers.conf",
        f"{CONDA_FORGE}/bin/podman",
        *("--root", f"{folder}/data", "--runroot", "/run/containers", "--storage-driver", "overlay"),
        *("system", "service", "--time", "0", f"unix://{folder}/engine.sock"),
    ]


def _wait_until_it_answers(engine: NewerEngine, process: subprocess.Popen[bytes]) -> None:
    until = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < until and process.poll() is None:
        with suppress(DockerException), APIClient(base_url=engine.address):
            return
        time.sleep(0.2)
    raise Refusal(
        "cannot_start",
        f"{engine.name} does not start: {read_last_log_line(engine.folder / 'engine.log')}",
        hint="it needs network and mount namespaces, overlayfs and iptables",
    )


def _end(engine: NewerEngine, process: subprocess.Popen[bytes]) -> None:
    # Podman's containers would outlive its service.
    with suppress(DockerException, OSError), APIClient(base_url=engine.address) as client:
        for container in client.containers(all=True):
            with suppress(DockerException):
                client.remove_container(container["Id"], force=True, v=True)
    process.terminate()
    with suppress(subprocess.TimeoutExpired):
        process.wait(STOP_TIMEOUT_S)
    process.kill()
    process.wait()
    with suppress(OSError, ValueError):
        resolver = engine.folder / "run/containers/networks/aardvark-dns/aardvark.pid"
        pid = int(resolver.read_text())
        if Path(f"/proc/{pid}/root/run").samefile(engine.folder / "run"):
            os.kill(pid, signal.SIGTERM)
    groups = Path("/sys/fs/cgroup")
    for group in (groups / engine.folder.name, *groups.glob(f"*/{engine.folder.name}")):
        for inner, _, _ in os.walk(group, topdown=False):
            with suppress(OSError):
                Path(inner).rmdir()
    if not os.environ.get("DMS_KEEP_TEST_HOME"):
        shutil.rmtree(engine.folder, ignore_errors=True)
