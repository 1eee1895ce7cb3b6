"""The inputs of a plan: the machines and clients of a network, what they need, and what is remembered of them."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from ipaddress import IPv4Address, IPv4Network

from pydantic import Field

from deployments.ensemble.model import AllocationSpec
from deployments.ensemble.workload.networks import DEFAULT_NETWORK, Network
from deployments.networks.rules.names import build_instance_names
from deployments.networks.rules.wire import MEMBERS_MAX, Name, Report, WireValue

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


@dataclass(frozen=True, slots=True)
class MemberCandidate:
    """A machine that should be a member. `engine` is `Node.router_engine`."""

    id: str
    name: str
    engine: str


def iter_segment_needs(spec: AllocationSpec, dns_name: str) -> Iterator[SegmentNeed]:
    """Yield what an instance needs in each of its networks; nothing if it has no address of its own."""
    naming = build_instance_names(spec, dns_name) if spec.abilities.joins_networks else None
    if naming is None:
        return
    for place in naming.places:
        yield SegmentNeed(
            network=place.network,
            instances=1,
            balancers=frozenset([spec.service] if naming.balanced else ()),
            names=frozenset((*naming.names, *naming.of_balancer, *place.aliases)),
            fixed=frozenset([IPv4Address(place.address)] if place.address else ()),
        )


def merge_segment_needs(needs: Iterable[SegmentNeed]) -> dict[str, SegmentNeed]:
    """Return the needs of one machine, by segment. Every router is in the usual one, where it probes its links."""
    merged = {"": SegmentNeed()}
    for need in needs:
        so_far = merged.get(need.network.key, SegmentNeed())
        merged[need.network.key] = SegmentNeed(
            need.network,
            so_far.instances + need.instances,
            so_far.balancers | need.balancers,
            so_far.names | need.names,
            so_far.fixed | need.fixed,
        )
    return merged


def explain_excluded_machines(
    candidates: Iterable[MemberCandidate], members: Collection[str], max_members: int = MEMBERS_MAX
) -> Mapping[str, str]:
    """Return why machines cannot be members, by their ids. The present `members` stay, and then the order decides."""
    engines: dict[str, str] = {}
    reasons, admitted = {}, 0
    for candidate in sorted(candidates, key=lambda candidate: candidate.id not in members):
        if candidate.id not in members and not candidate.engine:
            reasons[candidate.id] = f"{candidate.name} lacks the programs for a router"
        elif candidate.id not in members and candidate.engine in engines:
            reasons[candidate.id] = (
                f"{candidate.name} shares its container engine with {engines[candidate.engine]}"
            )
        elif admitted >= max_members:
            reasons[candidate.id] = (
                f"the network has no address left for {candidate.name}: {MEMBERS_MAX} members are the maximum"
            )
        else:
            engines[candidate.engine] = candidate.name
            admitted += 1
    return reasons
