"""The Docker Engine of a test-bed site, and the repair of networks that a killed engine left half removed.

Docker 20.10 removes a network in two steps: it first stores it without addresses, and then deletes it. An engine
killed in between fails at every later start with "index out of range" in `reservePools`, just before it would clean
up.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from docker import APIClient
from docker.errors import DockerException

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from dmsweb.launch.processes.logs import read_last_log_line
from dmsweb.testbed.rules import NETWORK_BITS, MachineLayout
from dmsweb.testbed.shell import PATH, build_netns_prefix
from workers.images import base as base_image

NETWORK = re.compile(rb'\{"addrSpace":[^\x00]*?"scope":"\w+"\}')
# The engine reads the addresses from this member. Under another name it is ignored, and the engine cleans the network
# up. Both names have the same length because the file contains offsets.
CONFIG_KEY, IGNORED_KEY = b'"ipamV4Config"', b'"ipamV4Unread"'


def repair_network_store(store: bytes) -> bytes:
    """Return the engine's file of networks, repaired if it contains half removed ones."""

    def network(match: re.Match[bytes]) -> bytes:
        text = match.group()
        half_removed = b'"inDelete":true' in text and b'"ipamV4Info"' not in text
        return text.replace(CONFIG_KEY, IGNORED_KEY) if half_removed else text

    return NETWORK.sub(network, store)


def repair_networks(data_root: Path) -> None:
    """Repair the stored networks of an engine that does not run."""
    file = data_root / "network" / "files" / "local-kv.db"
    if file.exists() and (store := file.read_bytes()) != (better := repair_network_store(store)):
        file.write_bytes(better)


# After a kill, the first start may fail while waiting for containerd; the next one works.
ATTEMPTS = 3
POLL_S = 0.1
# In its own mount namespace, all mounts of an engine disappear when it ends. The same holds for the files of
# containerd in /run/containerd, which is in memory there. The first argument is the machine's list of name servers.
WITH_OWN_MOUNTS = (
    "unshare",
    "--mount",
    "--",
    "sh",
    "-c",
    (
        'if [ -e "$0" ]; then mount --bind "$0" /etc/resolv.conf; fi'
        ' && mkdir -p /run/containerd && mount -t tmpfs tmpfs /run/containerd && exec "$@"'
    ),
)


def find_dockerd() -> str | None:
    """Return the path of dockerd, or None."""
    return shutil.which("dockerd", path=PATH)


def get_cgroup_path(site: MachineLayout) -> str:
    """Return the control group of the site's containers."""
    return f"/{site.netns}"


def start(site: MachineLayout) -> None:
    """Start the engine of a site, wait until it answers, and load the site's own images. Raises Refusal."""
    if is_responding(site):
        return
    log = site.folder / "engine.log"
    for _ in range(ATTEMPTS):
        process = _spawn_daemon(site, log)
        until = time.monotonic() + NUMBERS.testbed_engine_timeout_s
        while time.monotonic() < until and process.poll() is None:
            if is_responding(site):
                if not site.is_bare:  # that site builds them from the programs that it finds
                    _load_base_images(site)
                return
            time.sleep(POLL_S)
        process.kill()
        process.wait()
        repair_networks(site.folder / "engine")
    raise Refusal(
        "testbed_failed",
        f"the Docker Engine of {site.name} does not start: {read_last_log_line(log)}",
        hint="--no-docker creates a test-bed without engines",
        status=500,
    )


def kill(site: MachineLayout) -> None:
    """Kill the engine's daemon and wait for its end. Its containers run until the next start of the engine."""
    file = site.run / "docker.pid"
    _remove_stale_pid_file(file, str(site.run / "docker.json"))
    if not file.exists():
        return
    os.kill(int(file.read_text()), signal.SIGKILL)
    until = time.monotonic() + NUMBERS.testbed_end_timeout_s
    while file.exists():
        if time.monotonic() > until:
            raise Refusal("testbed_failed", f"the Docker Engine of {site.name} does not end", status=500)
        time.sleep(POLL_S)
        _remove_stale_pid_file(file, str(site.run / "docker.json"))


def is_responding(site: MachineLayout) -> bool:
    """Say whether the engine answers."""
    try:
        with _open_client(site) as client:
            return bool(client.ping())
    except DockerException:
        return False


def _spawn_daemon(site: MachineLayout, log: Path) -> subprocess.Popen[bytes]:
    site.run.mkdir(parents=True, exist_ok=True, mode=0o700)
    settings = {
        "data-root": str(site.folder / "engine"),
        "exec-root": str(site.run / "exec"),
        "pidfile": str(site.run / "docker.pid"),
        "hosts": [f"unix://{site.socket}"],
        "bip": site.bridge,
        "default-address-pools": [{"base": site.pool, "size": NETWORK_BITS}],
        "cgroup-parent": get_cgroup_path(site),
        "exec-opts": ["native.cgroupdriver=cgroupfs"],
    }
    # The engine gets its own settings, because those of the machine may name other folders, sockets or a proxy.
    file = site.run / "docker.json"
    file.write_text(json.dumps(settings))
    _remove_stale_pid_file(site.run / "docker.pid", str(file))
    through = (*build_netns_prefix(site.netns), *WITH_OWN_MOUNTS, str(site.resolver_file))
    with log.open("ab") as output:
        return subprocess.Popen(
            [*through, find_dockerd() or "dockerd", "--config-file", str(file)],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
            env={**os.environ, "PATH": PATH},
        )


def _remove_stale_pid_file(path: Path, settings: str) -> None:
    """Remove the pid file of a killed engine. If another process has that pid now, no engine would start."""
    with suppress(OSError):
        command = Path("/proc", path.read_text().strip(), "cmdline")
        if not command.exists() or settings not in command.read_text(errors="replace").split("\0"):
            path.unlink()


def _load_base_images(site: MachineLayout) -> None:
    """Otherwise, all sites would build them at once during the first deployment, which needs them."""
    try:
        with _open_client(site) as client:
            base_image.build_missing_base_images(client, timeout_s=NUMBERS.testbed_engine_timeout_s)
    except DockerException as error:
        raise Refusal(
            "testbed_failed", f"{site.name}: the base images cannot be built: {error}", status=500
        ) from None


@contextmanager
def _open_client(site: MachineLayout) -> Iterator[APIClient]:
    client = APIClient(base_url=f"unix://{site.socket}", timeout=int(NUMBERS.docker_timeout_s))
    try:
        yield client
    finally:
        client.close()
