"""Which ports a new instance without a health check has to open before it counts as up.

A port is written as Docker does: `80/tcp`.
"""

from collections.abc import Collection, Iterable
from typing import Final

from deployments.rules.ports import PortBinding

ANY_PORT: Final = "a port"
# It stands for the ports of a service whose other copies are on other machines.
UNKNOWN: Final = "unknown"
# The states of sockets that wait for others: a listening one of TCP, and one of UDP that is not connected.
LISTENING_STATES: Final = {"0A": "tcp", "07": "udp"}
LOOPBACK_V6: Final = "00000000000000000000000001000000"


def parse_open_ports(table: str) -> frozenset[str]:
    """Return the ports that others can reach, from the kernel's tables of sockets (`/proc/net/tcp` and so on)."""
    ports = set()
    for columns in (line.split() for line in table.splitlines()):
        if len(columns) > 3 and columns[3] in LISTENING_STATES:
            address, _, port = columns[1].partition(":")
            # The words of an address are in the processor's order, so that of the loopback ends with 127.
            if not address.endswith("7F") and address != LOOPBACK_V6:
                ports.add(f"{int(port, 16)}/{LISTENING_STATES[columns[3]]}")
    return frozenset(ports)


def list_private_ports(bindings: Iterable[PortBinding]) -> set[str]:
    """Return the ports to which public ones lead."""
    return {f"{port.private}/{port.protocol}" for port in bindings}


def describe_awaited_port(
    now_open: Collection[str],
    *,
    public: Collection[str],
    exposed: Collection[str],
    predecessor_ports: Collection[str],
    public_before: Collection[str],
) -> str:
    """Return what an instance has yet to open: `port 80/tcp`, `ANY_PORT`, or "" for nothing.

    Images and compose files name ports that nothing opens, so a port that its predecessor left closed does not count.
    If the predecessor had only ports that nothing names, the successor may have others.
    """
    wanted = {port for port in public if port not in public_before}
    wanted |= {port for port in (*public, *exposed) if port in predecessor_ports}
    if closed := sorted(port for port in wanted if port not in now_open):
        return f"port {closed[0]}"
    served, serves = (any(port.endswith("/tcp") for port in ports) for ports in (predecessor_ports, now_open))
    served |= UNKNOWN in predecessor_ports and bool(exposed)
    return ANY_PORT if served and not serves and not wanted else ""
