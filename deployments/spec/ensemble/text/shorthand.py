"""Ports and volumes in the short forms of Docker, which people type into options and fields."""

from __future__ import annotations

import re
from typing import Final

_PORT: Final = re.compile(
    r"(?:(?P<address>(?:[0-9]+(?:\.[0-9]+){3}|\[[0-9A-Fa-f:.]+\]):)?(?P<public>[0-9]{1,5}):)?"
    r"(?P<private>[0-9]{1,5})(?:/(?P<protocol>tcp|udp))?"
)


class Unclear(ValueError):
    """A typed value cannot be read. The message says what to write."""


def port_of(text: str, allocation: str) -> dict[str, object]:
    """Return the port for `[[ADDRESS:]PUBLIC:]PRIVATE[/udp]`. Without PUBLIC, the node chooses one. Raise Unclear."""
    found = _PORT.fullmatch(text)
    if found is None:
        raise Unclear(f"{text}: write [[ADDRESS:]PUBLIC:]PRIVATE[/udp], such as 8080, 20000:8080 or 53/udp")
    return {
        "public": found["address"] + found["public"] if found["address"] else int(found["public"] or 0),
        "private": int(found["private"]),
        "allocation": allocation,
        "protocol": found["protocol"] or "tcp",
    }


def volume_of(text: str) -> dict[str, object]:
    """Return the volume for `NAME:/path[:ro]`. NAME may be an absolute path on the host. Raise Unclear."""
    name, _, rest = text.partition(":")
    destination, _, mode = rest.partition(":")
    if not name or not destination.startswith("/") or mode not in ("", "ro", "rw"):
        raise Unclear(f"{text}: write NAME:/path, or NAME:/path:ro for a read-only volume")
    found: dict[str, object] = {"type": "local", "src": name, "mount_destination": destination}
    return found | ({"read_only": True} if mode == "ro" else {})
