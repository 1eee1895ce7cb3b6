"""Creates the container of a router, connects it, sends it settings and reads its state."""

import hashlib
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Final

import psutil
from docker.errors import APIError, NotFound
from docker.types import IPAMConfig, IPAMPool

from capabilities.config.numbers import NUMBERS
from workers.docker.engine import Engine, build_unreachable_error, describe_api_error
from workers.docker.hijack import open_hijacked_stream
from workers.docker.rules import documents
from workers.docker.rules.confinement import ALL, NO_NEW, drop_unsupported_limits
from workers.docker.rules.documents import EndpointSettings, HostConfig, NewContainer
from workers.executors.base import EXECUTOR, LABEL
from workers.images.base import ProgramImage, find_host_program
from workers.networks.names.duplicate_networks import deduplicate_network, remove_networks_by_name
from workers.networks.names.subnets import (
    POOL_PREFIX,
    find_free_subnet,
    get_fallback_pool,
    list_interface_subnets,
    list_network_subnets,
)
from workers.networks.rules.layout import RouterAttachment
from workers.networks.rules.settings import RouterStatus, parse_router_status

ROUTER: Final = "router"
WIREGUARD_GO: Final = "wireguard-go"
PROGRAMS: Final = {
    "busybox": "busybox-static",
    "wg": "wireguard-tools",
    "ip": "iproute2",
    "nft": "nftables",
    "dnsmasq": "dnsmasq-base",
}
IMAGE: Final = ProgramImage("dms.local/router:1", PROGRAMS, optional=(WIREGUARD_GO,))
SHELL: Final = ("/bin/busybox", "sh", "-c")
WATCH: Final = Path(__file__).with_name("watch.sh").read_text(encoding="utf-8")
# The settings arrive on standard input, so the key is in no document of the engine.
RECEIVE_SETTINGS_SCRIPT: Final = (
    'cd /var/run && umask 077 && busybox head -c "$0" >part.$$ && [ "$(busybox wc -c <part.$$)" = "$0" ] '
    "&& busybox mv part.$$ next.tar && echo >bell"
)
TUN: Final = "/dev/net/tun"
# This label has the addresses of the machine under which the router was offered at its start.
HOSTS: Final = f"{LABEL}.hosts"
# wireguard-go needs up to 180 MB under load. The kernel charges only what is used.
RAM_BYTES: Final = 512 << 20
PIDS_MAX: Final = 2_048
POLL_S: Final = 0.03
PORT_TAKEN: Final = ("already allocated", "already in use")


def _list_host_addresses() -> set[str]:
    return {entry.address for entries in psutil.net_if_addrs().values() for entry in entries}


@dataclass(frozen=True)
class InspectedRouter:
    """A router's container as the engine describes it."""

    document: documents.Container

    def is_serving(self, port: int) -> bool:
        """Say whether it runs with today's program at this port, and the machine has lost no address meanwhile.

        The machine's NAT answers a flow from the address at which it began, until the container is gone.
        """
        config, published = self.document["Config"], self.document["HostConfig"].get("PortBindings") or ()
        return (
            self.document["State"].get("Status") == "running"
            and WATCH in config["Cmd"]
            and f"{port}/udp" in published
            and set(config["Labels"].get(HOSTS, "").split()) <= _list_host_addresses()
        )

    @property
    def addresses(self) -> dict[str, str]:
        """Its address in each of its networks."""
        return {name: str(endpoint.get("IPAddress") or "") for name, endpoint in self._networks.items()}

    def get_attachment(self, network: str) -> RouterAttachment:
        """Return its place in one of its networks. The engine names no gateway for an internal one."""
        end = self._networks[network]
        subnet = IPv4Network(f"{end['IPAddress']}/{end['IPPrefixLen']}", strict=False)
        token = f"{end.get('EndpointID')} {end.get('MacAddress')} {self.document['State'].get('StartedAt')}"
        gateway = IPv4Address(end.get("Gateway") or subnet[1])
        return RouterAttachment(hashlib.sha256(token.encode()).hexdigest()[:12], subnet, gateway)

    @property
    def _networks(self) -> Mapping[str, EndpointSettings]:
        return self.document["NetworkSettings"].get("Networks") or {}


class UplinkNetwork:
    """The network in which the routers of a node send their encrypted datagrams.

    An engine publishes a port in the network whose name sorts first, so the name begins with two dashes.
    """

    def __init__(self, engine: Engine, node_did: str) -> None:
        self._engine = engine
        self._node_did = node_did
        self.name = f"dms--wire-{hashlib.sha256(node_did.encode()).hexdigest()[:12]}"

    def ensure(self) -> None:
        """Create it unless it exists. The caller holds a lock."""
        client = self._engine.client()
        if deduplicate_network(client, self.name):
            return
        labels = {f"{LABEL}.node": self._node_did, EXECUTOR: ROUTER}
        try:
            client.create_network(self.name, driver="bridge", labels=labels)
        except APIError as error:
            taken = [
                *(
                    used_subnet
                    for network in client.networks()
                    for used_subnet in list_network_subnets(network)
                ),
                *list_interface_subnets(),
            ]
            subnet = find_free_subnet(get_fallback_pool(), POOL_PREFIX, taken)
            if "address pool" not in describe_api_error(error) or subnet is None:
                raise
            pools = IPAMConfig(pool_configs=[IPAMPool(str(subnet))])
            client.create_network(self.name, driver="bridge", labels=labels, ipam=pools)
        deduplicate_network(client, self.name)

    def remove(self) -> None:
        """Remove it. The caller holds a lock, and knows that the node has no router."""
        remove_networks_by_name(self._engine.client(), self.name)


class RouterContainer:
    """The container of one deployment's router, whether it exists or not. It raises the SDK's exceptions."""

    def __init__(self, engine: Engine, node_did: str, deployment_id: str) -> None:
        self._engine = engine
        self._labels = {f"{LABEL}.node": node_did, f"{LABEL}.deployment": deployment_id, EXECUTOR: ROUTER}
        self.name = "dms-router-" + hashlib.sha256(f"{node_did}\0{deployment_id}".encode()).hexdigest()[:20]

    def inspect(self) -> InspectedRouter | None:
        """Return what the engine knows of it."""
        with suppress(NotFound):
            return InspectedRouter(self._engine.client().inspect_container(self.name))
        return None

    def start(self, outside: str, port: int, hosts: Sequence[IPv4Address]) -> bool:
        """Create and start it, in no bridge yet. Return False if something else has the port."""
        client = self._engine.client()
        client.create_container_from_config(self._build_document(outside, port, hosts), self.name)  # type: ignore[no-untyped-call]
        try:
            client.start(self.name)
        except APIError as error:
            self.remove()
            if any(mark in describe_api_error(error) for mark in PORT_TAKEN):
                return False
            raise
        return True

    def _build_document(self, outside: str, port: int, hosts: Sequence[IPv4Address]) -> NewContainer:
        device = {"PathOnHost": TUN, "PathInContainer": TUN, "CgroupPermissions": "rwm"}
        # It has no restart policy. The engine would start it in its bridges, where it forwards before it has rules.
        host: HostConfig = {
            "NetworkMode": outside,
            "PortBindings": {f"{port}/udp": [{"HostIp": "0.0.0.0", "HostPort": str(port)}]},  # noqa: S104
            "CapDrop": [ALL],
            # The last four let the name server run as nobody.
            "CapAdd": ["NET_ADMIN", "NET_RAW", "SETUID", "SETGID", "KILL", "CHOWN"],
            "SecurityOpt": [NO_NEW],
            "Devices": [device] if find_host_program(WIREGUARD_GO) and Path(TUN).exists() else [],
            "Sysctls": {
                "net.ipv4.ip_forward": "1",
                "net.ipv4.conf.all.proxy_arp": "1",
                "net.ipv4.ip_nonlocal_bind": "1",  # for announcing the address of a container that has moved
            },
            "ReadonlyRootfs": True,
            "Tmpfs": {"/var/run": "mode=755,size=256m"},
            "Memory": RAM_BYTES,
            "PidsLimit": PIDS_MAX,
            "LogConfig": {"Type": "json-file", "Config": {"max-size": "1m", "max-file": "2"}},
        }
        document: NewContainer = {
            "Image": IMAGE.reference,
            "Cmd": [*SHELL, WATCH],
            "Labels": {
                **self._labels,
                HOSTS: " ".join(sorted(_list_host_addresses() & set(map(str, hosts)))),
            },
            "ExposedPorts": {f"{port}/udp": {}},
            "HostConfig": host,
        }
        return drop_unsupported_limits(document, self._engine.lacks)

    def connect(self, inspected: InspectedRouter, wanted: Mapping[str, IPv4Address], outside: str) -> bool:
        """Have it in exactly these bridges, with these addresses. Return whether that has changed anything."""
        client, addresses = self._engine.client(), {name: str(address) for name, address in wanted.items()}
        present = {name: address for name, address in inspected.addresses.items() if name != outside}
        for name, _ in present.items() - addresses.items():
            client.disconnect_container_from_network(self.name, name, force=True)
        for name, address in addresses.items() - present.items():
            client.connect_container_to_network(self.name, name, ipv4_address=address)
        return present != addresses

    def send_settings(self, archive: bytes) -> None:
        """Hand it new settings. Its status shows when it has loaded them."""
        exec_id = self._engine.client().exec_create(
            self.name, [*SHELL, RECEIVE_SETTINGS_SCRIPT, str(len(archive))], stdin=True
        )["Id"]
        stream, _ = open_hijacked_stream(
            self._engine, f"/exec/{exec_id}/start", {"Detach": False, "Tty": False}
        )
        with stream:
            try:
                stream.settimeout(NUMBERS.docker_timeout_s)
                stream.sendall(archive)
                while stream.recv(4096):
                    pass
            except OSError as error:
                raise build_unreachable_error(f"sending the router its settings: {error}") from error

    def status(self) -> RouterStatus:
        """Return its last line. Reading the log costs the engine far less than a command in the container."""
        return parse_router_status(
            self._engine.client().logs(self.name, stderr=False, tail=1).decode(errors="replace")
        )

    def wait_for_status(self, reached: Callable[[RouterStatus], bool]) -> RouterStatus | None:
        """Wait for a status. Return None if the container ends first, or needs too long."""
        until = time.monotonic() + NUMBERS.docker_timeout_s
        while not reached(status := self.status()):
            inspected = self.inspect()
            if time.monotonic() > until or not (inspected and inspected.document["State"].get("Running")):
                return status if inspected and reached(status := self.status()) else None
            time.sleep(POLL_S)
        return status

    def remove(self) -> None:
        """Remove it, if it exists."""
        with suppress(NotFound):
            self._engine.client().remove_container(self.name, force=True)
