"""Tests the firewall with a guest of the node's own, against a listener of the node's own.

Silence alone proves nothing: another firewall may hide the machine and leave the local network open. So the listener
must answer the machine, must not answer the guest, and the table's counter must move.
"""

import secrets
from collections.abc import Iterable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from docker.errors import NotFound

from capabilities.rules.file_locks import hold_file_lock
from node.firewall.rules.egress import FirewallVerification
from workers.docker.engine import Engine
from workers.docker.rules.container import format_container_name
from workers.docker.rules.documents import HostConfig
from workers.executors.base import Cause, ExecutorError
from workers.firewall.table import FirewallTable
from workers.firewall.watchdog import IMAGE, WatchdogCommandError, build_firewall_container
from workers.images import base
from workers.networks.bridges import FIREWALL_TEST_LABEL, NetworkPool, format_network_name
from workers.networks.names.duplicate_networks import inspect_network_by_name

TRIES: Final = 3
ROLES: Final = ("listener", "guest")
PORTS: Final = range(61_000, 65_536)  # above those that the kernel gives to clients
LIFETIME_S: Final = 120  # of containers that a killed worker has left
CONNECTED: Final = "connected"
# Prints one line: CONNECTED, or why it could not connect. The listener connects to itself, and then stays.
PROBE: Final = f"""
import socket, sys, time
role, address = sys.argv[1], (sys.argv[2], int(sys.argv[3]))
try:
    listener = socket.create_server(address) if role == "listener" else None
    client = socket.socket()
    client.settimeout(2)
    client.connect(address)
except OSError as error:
    print(error.strerror.partition(" (")[0] if error.strerror else error)
else:
    print({CONNECTED!r}, flush=True)
    time.sleep({LIFETIME_S} if listener else 0)
"""
RETRY_HINT: Final = (
    "The machine repeats the test within a minute. If it keeps failing, restart the container engine"
)
KERNEL_HINT: Final = (
    "The firewall needs Docker Engine, or Podman as root, on a Linux kernel with nftables. "
    "Under WSL2, run in Windows: wsl --update"
)
OTHERS_HINT: Final = "Look for a program that removes or overrules the machine's table: nft list ruleset"


class FirewallVerifier:
    """Proves the firewall of one node. `home` is DMS_HOME."""

    def __init__(
        self, engine: Engine, networks: NetworkPool, table: FirewallTable, node_did: str, home: Path
    ) -> None:
        self._engine = engine
        self._networks = networks
        self._table = table
        self._node_did = node_did
        self._lock = home / "run" / "firewall-proof.lock"
        self._in_progress_marker = home / "work" / "firewall-proof"
        self._image_lock = home / "run" / "base-image.lock"
        self._network = format_network_name(node_did, FIREWALL_TEST_LABEL)

    def verify(self) -> FirewallVerification:
        """Return whether the firewall holds. ExecutorError if the engine does not answer."""
        self._engine.client()
        if missing := IMAGE.list_missing_packages():
            hint = f"Install it (Debian: apt install {' '.join(missing)})."
            return FirewallVerification(
                False, f"this machine lacks the package {' and '.join(missing)}", hint
            )
        with hold_file_lock(self._lock):
            self._in_progress_marker.parent.mkdir(parents=True, exist_ok=True)
            self._in_progress_marker.touch()
            try:
                for _ in range(TRIES - 1):
                    # Each load of the table resets its counter, and another program may have the port.
                    if (verification := self._verify_once()).holds:
                        return verification
                return self._verify_once()
            finally:
                self._clear()

    def clear(self) -> None:
        """Wait for a proof that runs, and remove what a killed one has left."""
        if self._in_progress_marker.exists():
            with hold_file_lock(self._lock):
                self._clear()

    def _clear(self) -> None:
        with self._engine.translate_errors("ending the test of the firewall"):
            for role in ROLES:
                self._remove(role)
            self._networks.discard(self._network)
        with suppress(ExecutorError), self._table.hold_lock():  # the proof has told why
            self._table.load()
        self._in_progress_marker.unlink(missing_ok=True)

    def _verify_once(self) -> FirewallVerification:
        try:
            with self._engine.translate_errors("testing the firewall"):
                return self._run_test()
        except ExecutorError as error:
            if error.cause is Cause.ENGINE_UNREACHABLE:
                raise
            hint = KERNEL_HINT if isinstance(error, WatchdogCommandError) else RETRY_HINT
            return FirewallVerification(False, error.detail, hint)

    def _run_test(self) -> FirewallVerification:
        client = self._engine.client()
        self._networks.add(self._network, {FIREWALL_TEST_LABEL: "1"}, internal=False)
        with self._table.hold_lock():
            self._table.load()
        gateway = inspect_network_by_name(client, self._network)["IPAM"]["Config"][0]["Gateway"]
        address = (gateway, str(secrets.choice(PORTS)))
        # Podman makes a bridge only for a running container.
        guest = self._start("guest", self._network, ["sleep", str(LIFETIME_S)])
        listener = self._start("listener", "host", _build_probe_command("listener", address))
        with closing(client.logs(listener, stream=True, follow=True)) as chunks:
            outcome = _read_outcome(chunks)
        if outcome != CONNECTED:
            detail = f"the machine could not connect to the test's listener: {outcome}"
            return FirewallVerification(False, detail, RETRY_HINT)
        with self._table.hold_lock():
            before = self._table.watchdog.count_refused_packets()
        probe = client.exec_create(guest, _build_probe_command("guest", address))
        outcome = _read_outcome([client.exec_start(probe["Id"])])
        if outcome == CONNECTED:
            return FirewallVerification(False, "a test guest has reached this machine", OTHERS_HINT)
        with self._table.hold_lock():
            if self._table.watchdog.count_refused_packets() <= before:
                detail = (
                    f"the machine's rules saw no packet of a test guest, whose attempt ended with: {outcome}"
                )
                return FirewallVerification(False, detail, OTHERS_HINT)
        return FirewallVerification(True)

    def _start(self, role: str, network: str, command: list[str]) -> str:
        client, name = (
            self._engine.client(),
            format_container_name(self._node_did, f"{FIREWALL_TEST_LABEL} {role}"),
        )
        self._remove(role)
        host: HostConfig = {"NetworkMode": network, "LogConfig": {"Type": "json-file"}}
        spec = build_firewall_container(self._engine, self._node_did, base.WITH_PYTHON, command, **host)
        base.run_with_helper_image(
            client, self._image_lock, partial(client.create_container_from_config, spec, name=name)
        )
        client.start(name)
        return name

    def _remove(self, role: str) -> None:
        with suppress(NotFound):
            name = format_container_name(self._node_did, f"{FIREWALL_TEST_LABEL} {role}")
            self._engine.client().remove_container(name, force=True)


def _build_probe_command(role: str, address: tuple[str, str]) -> list[str]:
    return ["python3", "-ISc", PROBE, role, *address]


def _read_outcome(chunks: Iterable[bytes]) -> str:
    """Return CONNECTED as soon as a probe prints it, and otherwise its last line, wherever the chunks end."""
    lines: list[str] = []
    output = b""
    for chunk in chunks:
        output += chunk
        if CONNECTED in (lines := output.decode(errors="replace").strip().splitlines()):
            return CONNECTED
    return lines[-1] if lines else "it printed nothing"
