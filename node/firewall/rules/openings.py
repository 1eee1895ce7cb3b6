"""The text of an opening, such as `192.168.1.20:445/tcp`."""

import re
from ipaddress import IPv4Interface
from typing import Final

from node.firewall.rules.egress import FirewallOpening
from node.machines.rules.ports import HIGHEST_PORT

EXAMPLES: Final = "192.168.1.20, 192.168.1.20:445, 192.168.1.20:53/udp or 10.1.0.0/16"
SHOWN_MAX: Final = 60
_OPENING_PATTERN: Final = re.compile(
    r"(?P<addresses>[0-9.]{7,15}(?:/[0-9]{1,2})?)(?::(?P<port>[0-9]{1,5})(?:/(?P<protocol>tcp|udp))?)?"
)


def parse_opening(text: str) -> FirewallOpening:
    """Return the opening of `ADDRESS[/PREFIX][:PORT[/PROTOCOL]]`. Raise ValueError, which says what is wrong."""
    quoted = repr(text[:SHOWN_MAX])
    match = _OPENING_PATTERN.fullmatch(text.strip().lower())
    try:
        interface = IPv4Interface(match["addresses"] if match else "")
    except ValueError:
        raise ValueError(f"{quoted} is not an IPv4 address or network with an optional port") from None
    assert match is not None
    if interface.ip != interface.network.network_address:
        # A slip here would open a whole network in place of one machine.
        raise ValueError(f"{quoted} could mean the address {interface.ip} or the network {interface.network}")
    if interface.network.is_loopback:
        raise ValueError(f"{quoted} is the workload's own loopback, not that of the machine")
    if match["port"] and not 1 <= int(match["port"]) <= HIGHEST_PORT:
        raise ValueError(f"the port of {quoted} is not between 1 and {HIGHEST_PORT}")
    return FirewallOpening(interface.network, int(match["port"] or 0), match["protocol"] or "")


def format_opening(opening: FirewallOpening) -> str:
    """Return the shortest text of an opening."""
    text = str(opening.addresses).removesuffix("/32")
    if opening.port:
        text += f":{opening.port}" + (f"/{opening.protocol}" if opening.protocol else "")
    return text
