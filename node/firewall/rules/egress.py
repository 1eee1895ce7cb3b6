"""The reach of one deployment from a node, and what the node knows about its firewall."""

from dataclasses import dataclass
from enum import StrEnum
from ipaddress import IPv4Network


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
