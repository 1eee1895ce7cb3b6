"""The firewall rules of a node's owner, their openings, and the reach that follows for a deployment."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from ipaddress import IPv4Interface, IPv4Network
from typing import Final

from node.machines.rules.ports import HIGHEST_PORT


class Reach(StrEnum):
    """How far workloads get beyond their own deployment."""

    EVERYTHING = "everything"  # no firewall
    INTERNET = "internet"
    NOTHING = "nothing"


@dataclass(frozen=True, slots=True)
class FirewallOpening:
    """Addresses that workloads reach in spite of the firewall: at one port, or with 0 at all."""

    addresses: IPv4Network
    port: int = 0
    protocol: str = ""  # tcp, udp, or both if empty


@dataclass(frozen=True, slots=True)
class Egress:
    """The firewall of one deployment on one node."""

    reach: Reach = Reach.EVERYTHING
    openings: tuple[FirewallOpening, ...] = ()

    @property
    def guarded(self) -> bool:
        """Whether the deployment needs the firewall."""
        return self.reach is not Reach.EVERYTHING


@dataclass(frozen=True, slots=True)
class FirewallVerification:
    """The result of a node's test of its own firewall. `detail` says why it does not hold, and `hint` what to do."""

    holds: bool
    detail: str = ""
    hint: str = ""
    # The deployments that run outside the firewall although they need it, because they began before it existed.
    uncovered: tuple[str, ...] = ()


# The subjects of rules, besides the DID of one other site.
GUESTS: Final = "guests"
OWN: Final = "own"
DEFAULT_REACH: Final[Mapping[str, Reach]] = {GUESTS: Reach.INTERNET, OWN: Reach.EVERYTHING}
OPENINGS_MAX: Final = 100
REACH_DESCRIPTIONS: Final[Mapping[Reach, str]] = {
    Reach.EVERYTHING: "everything that the machine reaches",
    Reach.INTERNET: "the internet",
    Reach.NOTHING: "nothing outside its deployment",
}

EXAMPLES: Final = "192.168.1.20, 192.168.1.20:445, 192.168.1.20:53/udp or 10.1.0.0/16"
SHOWN_MAX: Final = 60
_OPENING_PATTERN: Final = re.compile(
    r"(?P<addresses>[0-9.]{7,15}(?:/[0-9]{1,2})?)(?::(?P<port>[0-9]{1,5})(?:/(?P<protocol>tcp|udp))?)?"
)


@dataclass(frozen=True, slots=True)
class EgressRule:
    """The owner's rule for one subject. Without `reach`, the usual one counts; for a site that of all guests."""

    reach: Reach | None = None
    openings: tuple[FirewallOpening, ...] = ()


@dataclass(frozen=True, slots=True)
class GuestReach:
    """The reach of guests on all nodes of a site. `open` names the nodes on which no firewall guards them."""

    open: tuple[str, ...]
    internet: bool
    allowed: bool  # there are addresses that all guests may reach


def resolve_egress(subject: str, rules: Mapping[str, EgressRule], *, guarded: bool = False) -> Egress:
    """Return the reach of `own`, of `guests`, or of the site with this DID.

    A site also has the openings of all guests, unless its own rule gives it no way out. Work that asks to be
    `guarded` reaches at most the internet and the openings.
    """
    rule = rules.get(subject, EgressRule())
    fallback = Egress(DEFAULT_REACH[subject]) if subject in DEFAULT_REACH else resolve_egress(GUESTS, rules)
    reach = rule.reach or fallback.reach
    if reach is Reach.EVERYTHING:
        if not guarded:
            return Egress()
        reach = Reach.INTERNET
    inherited = () if rule.reach is Reach.NOTHING else fallback.openings
    return Egress(reach, tuple(dict.fromkeys((*inherited, *rule.openings))))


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
