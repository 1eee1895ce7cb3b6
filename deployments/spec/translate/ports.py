"""Translate published ports: the short and the long form, ranges, UDP."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass

from capabilities.rules.product import DMS
from deployments.spec.ensemble import limits
from deployments.spec.ensemble.members.nodes import MAX_PORT
from deployments.spec.ensemble.problems import Mark
from deployments.spec.ensemble.text.tree import Mapping, Scalar, Tree
from deployments.spec.translate.notes import Notes, Section
from node.machine.rules.binding import PortListeners, format_port_binding, normalize_bind_address

_SHORT = re.compile(
    r"(?:(?:(?P<host>\[[0-9A-Fa-f:.]*\]|[^:\[\]]+):)?(?P<published>[0-9-]*):)?(?P<target>[0-9-]+)(?:/(?P<protocol>\w+))?"
)
_RANGE = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")


@dataclass(frozen=True, slots=True)
class Port:
    """One port. `published` 0 means any free port, an empty `address` all addresses of the machine."""

    published: int
    target: int
    protocol: str
    path: str
    mark: Mark
    address: str = ""


def read_ports(service: Section, copies: int = 1) -> list[Port]:
    """Return the ports of a service, and note those that cannot be carried over."""
    entries = [_ports(service.notes, path, item, max(1, copies)) for path, item in service.rows("ports")]
    # Merged files may name one port twice, in different forms or as a part of a range.
    found = {
        (one.address, one.published, one.target, one.protocol): one for ports in entries for one in ports
    }
    return list(found.values())


def _ports(notes: Notes, path: str, item: Tree, copies: int) -> Iterable[Port]:
    """Count the ports of one entry, and return them without making them yet."""
    if isinstance(item, Mapping):
        part = Section(notes, path, item)
        host, published = part.text("host_ip"), part.text("published")
        target, protocol = part.text("target"), part.text("protocol") or "tcp"
        part.rest()
    elif isinstance(item, Scalar) and (match := _SHORT.fullmatch(item.text)):
        host, published = match["host"] or "", match["published"] or ""
        target, protocol = match["target"], match["protocol"] or "tcp"
    else:
        notes.lost(path, item.mark, "no port that can be read", "such as 8080:80 or 53:53/udp")
        return []
    protocol = protocol.lower()
    if protocol not in ("tcp", "udp"):
        notes.lost(path, item.mark, f"the protocol {protocol[:20]}: ports are tcp or udp")
        return []
    inside, outside = _range(target), _range(published) if published else None
    if not inside or (published and not outside) or inside[0] < 1:
        notes.lost(path, item.mark, "the numbers are no ports", f"1 to {MAX_PORT}")
        return []
    if max(len(inside), len(outside or ())) > limits.PORT_RANGE.most:
        notes.lost(path, item.mark, f"{limits.PORT_RANGE.exceeded}: none is opened", "write several ranges")
        return []
    try:
        address = normalize_bind_address(host.strip("[]")) if host else ""
    except ValueError:
        # Without an address the port would be open on all of them, which the file does not ask for.
        notes.lost(
            path, item.mark, f"{host[:60]!r} is no address: the port is not opened", "such as 127.0.0.1"
        )
        return []
    if outside and len(outside) != len(inside):
        if len(inside) != 1:
            notes.lost(path, item.mark, "the two ranges differ in length", "give both the same length")
            return []
        notes.lost(path, item.mark, f"any free port of {published}: it is {outside[0]} here")
        outside = outside[:1]
    notes.count(limits.PROJECT_PORTS, len(inside) * copies, path, item.mark)
    return (
        Port(outside[index] if outside else 0, private, protocol, path, item.mark, address)
        for index, private in enumerate(inside)
    )


def _range(text: str) -> range | None:
    match = _RANGE.fullmatch(text)
    if match is None:
        return None
    first = int(match[1])
    last = int(match[2] or match[1])
    return range(first, last + 1) if first <= last <= MAX_PORT else None


def public_ports(
    ports: list[tuple[str, Port]], notes: Notes, reach: tuple[int, int]
) -> list[dict[str, int | str]]:
    """Return a node's ports in the form of the ensemble. A port that nodes do not offer becomes any free one (0)."""
    low, high = reach
    listeners = PortListeners()
    found: list[dict[str, int | str]] = []
    for index, (allocation, port) in enumerate(ports):
        public = port.published
        if public and not low <= public <= high:
            notes.lost(
                port.path,
                port.mark,
                f"public port {public} is not offered ({low}-{high} are): any free port instead",
                f"{DMS} show prints it; write a port of that range to choose one",
            )
            public = 0
        elif listeners.add(public, port.protocol, port.address, index) != index:
            notes.lost(
                port.path, port.mark, f"public port {public}/{port.protocol} is taken already: any free port"
            )
            public = 0
        found.append(
            {
                "public": format_port_binding(port.address, public),
                "private": port.target,
                "allocation": allocation,
                "protocol": port.protocol,
            }
        )
    return found
