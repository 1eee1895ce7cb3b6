"""The addresses and names that allocations need, and which of their machines can be in one network."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address

from deployments.ensemble.model import AllocationSpec
from deployments.networks.rules.names import build_instance_names
from deployments.networks.rules.parties import SegmentNeed
from deployments.networks.rules.wire import MEMBERS_MAX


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
