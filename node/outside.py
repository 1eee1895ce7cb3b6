"""Interfaces to the outside that this package needs and `workers` provides (`workers.apps` registers them at
start)."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Protocol, TypedDict, runtime_checkable

from node.backups.rules import RepositoryLocation
from node.machines.rules.hardware import HardwareDocument, UsageDocument
from node.peers.rules.endpoint import EndpointStatus
from node.peers.rules.multiaddr import get_transport_name
from node.profile.rules.benchmark import Figure

if TYPE_CHECKING:
    from node.storage.models import SiteStorage


class Interface(TypedDict):
    """A network interface that is up."""

    name: str
    ip: list[str]
    mac_address: str


class HardwareProbe(Protocol):
    """Measures the machine on which this process runs."""

    def hardware(self) -> HardwareDocument:
        """Return the hardware facts, in the form of `node.machines.rules.hardware.HardwareFacts.document()`."""

    def usage(self) -> UsageDocument:
        """Return what all programs use now, in the form of `node.machines.rules.hardware.MachineUsage.document()`."""

    def benchmark(self, budget_s: float) -> dict[str, Figure]:
        """Measure the machine within the time.

        Return figures by name (`node.profile.rules.benchmark.FIGURE_LABELS`).
        """

    def interfaces(self) -> list[Interface]:
        """Return the machine's network interfaces that are up: name, ip (a list), mac_address."""

    def is_port_busy(self, port: int) -> bool:
        """Say whether something on the host listens on `port`, TCP or UDP, on any address."""


class Transport(Protocol):
    """Carries one envelope to the address of a site, and the answer back. It needs no trust: both are signed.

    An address may end in `#sha256=HEX`. The server must then have the certificate with this fingerprint, whoever
    signed it.
    """

    def send_envelope(
        self, envelope: bytes, address: str, verb: str, timeout_s: float, connect_s: float
    ) -> bytes:
        """Send the envelope with `verb` (send, invoke, broadcast), and return the answer unparsed.

        `connect_s`: how long to wait for a connection before the address is given up; there may be another. Raises
        `node.peers.rules.delivery.Unreachable` with the step that failed, or `RefusedThere` for an unsigned refusal.
        """

    def handle(self, address: str, timeout_s: float) -> bytes:
        """Return the handle of the node at the address, as its site answers it."""


@runtime_checkable
class BandwidthGauge(Protocol):
    """An ability that some transports have: measuring the bandwidth to an address."""

    def measure_bandwidth_kbps(self, address: str, timeout_s: float) -> float:
        """Return the bandwidth of one connection to the address, in kbit/s. Raises
        `node.peers.rules.delivery.Unreachable`."""


class Libp2pNetwork(Protocol):
    """The site's libp2p host. Each method raises `node.peers.rules.delivery.Unreachable` when no host runs."""

    def publish(self, topic: str, envelope: bytes, timeout_s: float) -> None:
        """Publish a broadcast on a topic."""

    def gather(self, envelope: bytes, timeout_s: float) -> bytes:
        """Publish a broadcast. Return the answers that arrive within the time, unparsed, as a JSON list of
        envelopes."""

    def query_host(self, what: str, timeout_s: float) -> Any:
        """Return what the host sees: `peers`, `dht`, `score` or `counts`."""


class EndpointControl(Protocol):
    """The site's iroh endpoint. Each method raises `node.peers.rules.delivery.Unreachable` when no worker holds it."""

    def read_status(self) -> EndpointStatus:
        """Return the state, the address and the connections of the endpoint."""

    def reload(self) -> None:
        """Make the endpoint read its settings and the known sites again."""


@dataclass
class ExternalInterfaces:
    """The registered interfaces. `transports` are by the result of `node.peers.rules.multiaddr.get_transport_name`
    for an address."""

    probe: HardwareProbe | None = None
    transports: dict[str, Transport] = field(default_factory=dict)
    network: Libp2pNetwork | None = None
    endpoint: EndpointControl | None = None
    # Return the ports that this site needs on the machine with what needs them, and what has a port: a container (its
    # name only if the caller may see it) or a process. Empty if unknown.
    site_ports: Callable[[], dict[int, str]] | None = None
    port_holder: Callable[[int, bool], str] | None = None
    # Returns the addresses at which the web processes of the site listen now.
    site_urls: Callable[[], list[str]] = list
    # Returns the sender of the site's mail; empty if the site sends none.
    mail_sender: Callable[[], str] = str
    # Returns what a worker node needs: database_url, redis_url, certificates, faults [(sentence, hint)], warnings.
    shared: Callable[[], dict[str, Any]] | None = None
    # Lets other machines reach the site's own Redis. Raises Refusal.
    shared_open: Callable[[], None] = lambda: None
    # Makes this machine the first of several hosts, unless it is one. Raises Refusal.
    hosts_begin: Callable[[], None] = lambda: None
    # Returns the site's key, secret files and variables, for a new host.
    host_kit: Callable[[], Mapping[str, object]] = dict
    # Lets this worker node follow the leader from now on, if the site has several hosts.
    leader_follow: Callable[[], None] = lambda: None
    # Says whether a folder is on a file system of the network.
    is_shared_folder: Callable[[str], bool] = lambda path: False
    # Returns the IP address of a host's name, or the name if it has none.
    address_of: Callable[[str], str] = str
    # Returns the id of a repository of backups, which it makes if the address has none. Raises Refusal.
    repository_open: Callable[[RepositoryLocation], str] | None = None
    # Tries whether a storage takes files. Raises Refusal.
    storage_try: Callable[[SiteStorage], None] | None = None


OUTSIDE = ExternalInterfaces()


def get_transport(address: str) -> Transport:
    """Return the transport that serves an address."""
    return OUTSIDE.transports[get_transport_name(address)]
