"""Ports and volumes in the short forms of Docker, which people type into options and fields."""

import re
from typing import Final

_PORT: Final = re.compile(
    r"(?:(?P<address>(?:[0-9]+(?:\.[0-9]+){3}|\[[0-9A-Fa-f:.]+\]):)?(?P<public>[0-9]{1,5}):)?"
    r"(?P<private>[0-9]{1,5})(?:/(?P<protocol>tcp|udp))?"
)


class ShorthandError(ValueError):
    """A typed value cannot be read. The message says what to write."""


def parse_port_shorthand(text: str, allocation: str) -> dict[str, object]:
    """Return the port for `[[ADDRESS:]PUBLIC:]PRIVATE[/udp]`.

    Without PUBLIC, the node chooses one. Raise ShorthandError.
    """
    match = _PORT.fullmatch(text)
    if match is None:
        raise ShorthandError(
            f"{text}: write [[ADDRESS:]PUBLIC:]PRIVATE[/udp], such as 8080, 20000:8080 or 53/udp"
        )
    return {
        "public": match["address"] + match["public"] if match["address"] else int(match["public"] or 0),
        "private": int(match["private"]),
        "allocation": allocation,
        "protocol": match["protocol"] or "tcp",
    }


def parse_volume_shorthand(text: str) -> dict[str, object]:
    """Return the volume for `NAME:/path[:ro]`. NAME may be an absolute path on the host. Raise ShorthandError."""
    name, _, rest = text.partition(":")
    destination, _, mode = rest.partition(":")
    if not name or not destination.startswith("/") or mode not in ("", "ro", "rw"):
        raise ShorthandError(f"{text}: write NAME:/path, or NAME:/path:ro for a read-only volume")
    volume: dict[str, object] = {"type": "local", "src": name, "mount_destination": destination}
    return volume | ({"read_only": True} if mode == "ro" else {})
