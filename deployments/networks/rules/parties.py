"""The inputs of a plan: the machines and clients that belong into a network, and what the orchestrator remembers."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from ipaddress import IPv4Address, IPv4Network

from pydantic import Field

from deployments.ensemble.workload.networks import DEFAULT_NETWORK, Network
from deployments.networks.rules.wire import Name, Report, WireValue

Reports = Mapping[str, Report]


@dataclass(frozen=True, slots=True)
class SegmentNeed:
    """The wishes of one party in one segment."""

    network: Network = DEFAULT_NETWORK
    instances: int = 0
    # The services that have a load balancer there.
    balancers: frozenset[str] = frozenset()
    # It may report only these names.
    names: frozenset[str] = frozenset()
    # The fixed addresses that it has now.
    fixed: frozenset[IPv4Address] = frozenset()

    @property
    def holders(self) -> int:
        """The number of addresses that it needs at once, without that of its router."""
        return self.instances + len(self.balancers)


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkParty:
    """A machine or a client. `needs` is by the key of the segment."""

    id: str
    name: str = ""
    needs: Mapping[str, SegmentNeed] = field(default_factory=dict)
    begun: bool = False  # it may have made its networks already
    idle: bool = False  # its instances have ended: it keeps its addresses, and has no router
    away: bool = False  # its node or its site is lost
    holding: bool = False  # it has instances that only hold room
    waking: bool = False  # it was idle, and its links are not up yet
    host: bool = False
    # Only a client has these two.
    public_key: str | None = None
    via: str | None = None

    @property
    def has_router(self) -> bool:
        """Whether it has a router."""
        return not self.idle and self.via is None


class Outage(WireValue):
    """Two members without a link to each other. `left` has the lower id."""

    left: str
    right: str
    since: datetime
    told: bool = False  # the timeline has it

    def has_lasted(self, seconds: float, now: datetime) -> bool:
        """Say whether it began at least so long ago."""
        return (now - self.since).total_seconds() >= seconds


class PlannerState(WireValue):
    """The facts of earlier plans that the next one needs."""

    # The last generation that has changed segments, shares or keys.
    shaped: int = 0
    shaped_at: datetime | None = None
    # A machine could not have these subnets.
    refused: tuple[IPv4Network, ...] = ()
    # The addresses to which names have led, and which nothing has now. The newest comes last.
    former: tuple[Name, ...] = ()
    outages: tuple[Outage, ...] = ()
    # The orchestrator's node is a member, because two others do not reach each other.
    helps: bool = False
    # The last bidding round whose instances have started without the whole network.
    hurried: int = 0
    # The members without a router, and those that have just got one again, with the time.
    idle: tuple[str, ...] = ()
    woken: dict[str, datetime] = Field(default_factory=dict)
