"""Translate published ports: the short and the long form, ranges, UDP."""

import re
from collections.abc import Iterable
from dataclasses import dataclass

from capabilities.rules.product import DMS
from deployments.compose.notes import ComposeSection, TranslationNotes
from deployments.ensemble import limits
from deployments.ensemble.fields.nodes import MAX_PORT
from deployments.ensemble.problems import SourcePosition
from deployments.ensemble.text.tree import Mapping, Scalar, Tree
from node.machines.rules.binding import PortListeners, format_port_binding, normalize_bind_address

_SHORT = re.compile(
    r"(?:(?:(?P<host>\[[0-9A-Fa-f:.]*\]|[^:\[\]]+):)?(?P<published>[0-9-]*):)?(?P<target>[0-9-]+)(?:/(?P<protocol>\w+))?"
)
_RANGE = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")


@dataclass(frozen=True, slots=True)
class ComposePort:
    """One port. `published` 0 means any free port, an empty `address` all addresses of the machine."""

    published: int
    target: int
    protocol: str
    path: str
    mark: SourcePosition
    address: str = ""


def read_ports(service: ComposeSection, replicas: int = 1) -> list[ComposePort]:
    """Return the ports of a service, and note those that cannot be carried over."""
    entries = [
        _expand_port_entry(service.notes, path, item, max(1, replicas))
        for path, item in service.read_list("ports")
    ]
    # Merged files may name one port twice, in different forms or as a part of a range.
    unique_ports = {
        (port.address, port.published, port.target, port.protocol): port
        for ports in entries
        for port in ports
    }
    return list(unique_ports.values())


def _expand_port_entry(
    notes: TranslationNotes, path: str, item: Tree, replicas: int
) -> Iterable[ComposePort]:
    """Count the ports of one entry, and return them without making them yet."""
    if isinstance(item, Mapping):
        part = ComposeSection(notes, path, item)
        host, published = part.read_text("host_ip"), part.read_text("published")
        target, protocol = part.read_text("target"), part.read_text("protocol") or "tcp"
        part.report_unread_fields()
    elif isinstance(item, Scalar) and (match := _SHORT.fullmatch(item.text)):
        host, published = match["host"] or "", match["published"] or ""
        target, protocol = match["target"], match["protocol"] or "tcp"
    else:
        notes.record_error(path, item.mark, "no port that can be read", "such as 8080:80 or 53:53/udp")
        return []
    protocol = protocol.lower()
    if protocol not in ("tcp", "udp"):
        notes.record_difference(path, item.mark, f"the protocol {protocol[:20]}: ports are tcp or udp")
        return []
    inside, outside = _parse_range(target), _parse_range(published) if published else None
    if not inside or (published and not outside) or inside[0] < 1:
        notes.record_error(path, item.mark, "the numbers are no ports", f"1 to {MAX_PORT}")
        return []
    if max(len(inside), len(outside or ())) > limits.PORT_RANGE.most:
        notes.record_difference(
            path, item.mark, f"{limits.PORT_RANGE.exceeded_message}: none is opened", "write several ranges"
        )
        return []
    try:
        address = normalize_bind_address(host.strip("[]")) if host else ""
    except ValueError:
        notes.record_error(path, item.mark, f"{host[:60]!r} is no address", "such as 127.0.0.1")
        return []
    if outside and len(outside) != len(inside):
        if len(inside) != 1:
            notes.record_error(
                path, item.mark, "the two ranges differ in length", "give both the same length"
            )
            return []
        notes.record_difference(path, item.mark, f"any free port of {published}: it is {outside[0]} here")
        outside = outside[:1]
    notes.charge_limit(limits.PROJECT_PORTS, len(inside) * replicas, path, item.mark)
    return (
        ComposePort(outside[index] if outside else 0, private, protocol, path, item.mark, address)
        for index, private in enumerate(inside)
    )


def _parse_range(text: str) -> range | None:
    match = _RANGE.fullmatch(text)
    if match is None:
        return None
    first = int(match[1])
    last = int(match[2] or match[1])
    return range(first, last + 1) if first <= last <= MAX_PORT else None


def build_node_ports(
    ports: list[tuple[str, ComposePort]], notes: TranslationNotes, port_range: tuple[int, int]
) -> list[dict[str, int | str]]:
    """Return a node's ports in the form of the ensemble. A port that nodes do not offer becomes any free one (0)."""
    low, high = port_range
    listeners = PortListeners()
    entries: list[dict[str, int | str]] = []
    for index, (allocation, port) in enumerate(ports):
        public = port.published
        if public and not low <= public <= high:
            notes.record_difference(
                port.path,
                port.mark,
                f"public port {public} is not offered ({low}-{high} are): any free port instead",
                f"{DMS} show prints it; write a port of that range to choose one",
            )
            public = 0
        elif listeners.add(public, port.protocol, port.address, index) != index:
            notes.record_difference(
                port.path, port.mark, f"public port {public}/{port.protocol} is taken already: any free port"
            )
            public = 0
        entries.append(
            {
                "public": format_port_binding(port.address, public),
                "private": port.target,
                "allocation": allocation,
                "protocol": port.protocol,
            }
        )
    return entries
