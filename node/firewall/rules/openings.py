"""The text of an opening, such as `192.168.1.20:445/tcp`."""

from __future__ import annotations

import re
from ipaddress import IPv4Interface
from typing import Final

from node.firewall.rules.egress import Opening
from node.machine.rules.ports import HIGHEST_PORT

EXAMPLES: Final = "192.168.1.20, 192.168.1.20:445, 192.168.1.20:53/udp or 10.1.0.0/16"
SHOWN_MAX: Final = 60
_WRITTEN: Final = re.compile(
    r"(?P<addresses>[0-9.]{7,15}(?:/[0-9]{1,2})?)(?::(?P<port>[0-9]{1,5})(?:/(?P<protocol>tcp|udp))?)?"
)


def read_opening(text: str) -> Opening:
    """Return the opening of `ADDRESS[/PREFIX][:PORT[/PROTOCOL]]`. Raise ValueError, which says what is wrong."""
    shown = repr(text[:SHOWN_MAX])
    match = _WRITTEN.fullmatch(text.strip().lower())
    try:
        given = IPv4Interface(match["addresses"] if match else "")
    except ValueError:
        raise ValueError(f"{shown} is not an IPv4 address or network with an optional port") from None
    assert match is not None
    if given.ip != given.network.network_address:
        # A slip here would open a whole network in place of one machine.
        raise ValueError(f"{shown} could mean the address {given.ip} or the network {given.network}")
    if given.network.is_loopback:
        raise ValueError(f"{shown} is the workload's own loopback, not that of the machine")
    if match["port"] and not 1 <= int(match["port"]) <= HIGHEST_PORT:
        raise ValueError(f"the port of {shown} is not between 1 and {HIGHEST_PORT}")
    return Opening(given.network, int(match["port"] or 0), match["protocol"] or "")


def written(opening: Opening) -> str:
    """Return the shortest text of an opening."""
    text = str(opening.addresses).removesuffix("/32")
    if opening.port:
        text += f":{opening.port}" + (f"/{opening.protocol}" if opening.protocol else "")
    return text
