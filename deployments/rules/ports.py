"""A public port that leads to an allocation."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from deployments.formats.answers import GivenPort
from node.machines.rules.binding import is_loopback

CLOSED_ADDRESS: Final = "127.0.0.1"


@dataclass(frozen=True, slots=True)
class PortBinding:
    """Forwards a port of the host to a port of the execution. `protocol` is tcp or udp.

    `address` is the only host address on which the port listens. Empty means all addresses on which the node opens
    ports.
    """

    public: int
    private: int
    protocol: str = "tcp"
    address: str = ""


def close_ports(ports: Iterable[GivenPort]) -> list[GivenPort]:
    """Return the ports with an address that no other machine reaches. They keep their numbers."""
    return [
        port if is_loopback(port.get("address", "")) else {**port, "address": CLOSED_ADDRESS, "closed": True}
        for port in ports
    ]


def has_closed_port(ports: Iterable[GivenPort]) -> bool:
    """Say whether `close_ports` has changed one of the ports."""
    return any(port.get("closed") for port in ports)
