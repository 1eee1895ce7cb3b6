"""Read the address on which a public port listens: all addresses of the machine, or one of them.

The address is part of `public: "127.0.0.1:20432"` and not a field of its own: a release that does not know addresses
refuses this text, but would ignore another field and open the port to everybody.
"""

import re
from ipaddress import ip_address
from typing import Final

EXAMPLE: Final = '"127.0.0.1:20432" or "[::1]:20432"'
_BINDING_PATTERN = re.compile(r"(?:\[(?P<six>[0-9A-Fa-f:.]+)\]|(?P<four>[0-9.]+)):(?P<port>[0-9]{1,5})")


def normalize_bind_address(text: str) -> str:
    """Return an address in its usual form, empty if it means all addresses. Raise ValueError for other text."""
    address = ip_address(text)
    return "" if address.is_unspecified else str(address)


def is_binding(text: str) -> bool:
    """Return whether the text of a public port contains an address."""
    return ":" in text


def parse_port_binding(text: str) -> tuple[str, int]:
    """Return address and port of `ADDRESS:PORT`. Raise ValueError for other text."""
    match = _BINDING_PATTERN.fullmatch(text)
    if match is None:
        raise ValueError(f"{text[:60]!r} is no address with a port")
    return normalize_bind_address(match["six"] or match["four"]), int(match["port"])


def format_port_binding(address: str, port: int) -> int | str:
    """Return a public port as the format writes it: a number, or `ADDRESS:PORT`."""
    if not address:
        return port
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def is_loopback(address: str) -> bool:
    """Return whether only the machine itself reaches the address."""
    return bool(address) and ip_address(address).is_loopback


class PortListeners:
    """The public ports of one machine so far, each with the number of the first entry that has it."""

    def __init__(self) -> None:
        self._first: dict[tuple[int, str], dict[str, int]] = {}

    def add(self, port: int, protocol: str, address: str, entry: int) -> int:
        """Return the earlier entry that a listener conflicts with. Without one, add it and return `entry`."""
        if not port:
            return entry
        addresses = self._first.setdefault((port, protocol), {})
        if addresses and (not address or "" in addresses):
            return next(iter(addresses.values()))
        return addresses.setdefault(address, entry)
