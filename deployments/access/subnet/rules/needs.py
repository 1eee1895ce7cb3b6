"""The addresses and names that allocations need, and which of their machines can be in one network."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address

from deployments.access.subnet.rules.parties import Need
from deployments.access.subnet.rules.wire import MEMBERS_MAX
from deployments.lifecycle.allocation.rules.names import naming_of
from deployments.spec.ensemble.model import AllocationSpec

WITH_ADDRESSES = ("docker", "vm")


@dataclass(frozen=True, slots=True)
class Candidate:
    """A machine that should be a member. `engine` is `Node.router_engine`."""

    id: str
    name: str
    engine: str


def needs_of(spec: AllocationSpec, dns_name: str) -> Iterator[Need]:
    """Yield what an instance needs in each of its networks; nothing if it has no address of its own."""
    naming = naming_of(spec, dns_name) if spec.executor in WITH_ADDRESSES else None
    if naming is None:
        return
    for place in naming.places:
        yield Need(
            network=place.network,
            instances=1,
            balancers=frozenset([spec.service] if naming.balanced else ()),
            names=frozenset((*naming.names, *naming.of_balancer, *place.aliases)),
            fixed=frozenset([IPv4Address(place.address)] if place.address else ()),
        )


def summed(needs: Iterable[Need]) -> dict[str, Need]:
    """Return the needs of one machine, by segment. Every router is in the usual one, where it probes its links."""
    found = {"": Need()}
    for one in needs:
        so_far = found.get(one.network.key, Need())
        found[one.network.key] = Need(
            one.network,
            so_far.instances + one.instances,
            so_far.balancers | one.balancers,
            so_far.names | one.names,
            so_far.fixed | one.fixed,
        )
    return found


def left_out(
    candidates: Iterable[Candidate], members: Collection[str], room: int = MEMBERS_MAX
) -> Mapping[str, str]:
    """Return why machines cannot be members, by their ids. The present `members` stay, and then the order decides."""
    engines: dict[str, str] = {}
    reasons, admitted = {}, 0
    for one in sorted(candidates, key=lambda one: one.id not in members):
        if one.id not in members and not one.engine:
            reasons[one.id] = f"{one.name} runs an earlier release, or lacks the programs for a router"
        elif one.id not in members and one.engine in engines:
            reasons[one.id] = f"{one.name} shares its container engine with {engines[one.engine]}"
        elif admitted >= room:
            reasons[one.id] = f"the network has no room for {one.name}: {MEMBERS_MAX} members are the most"
        else:
            engines[one.engine] = one.name
            admitted += 1
    return reasons
