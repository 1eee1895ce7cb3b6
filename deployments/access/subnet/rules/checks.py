"""The checks that a provider makes before it follows the plan of another site."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from ipaddress import IPv4Network
from itertools import chain, combinations, pairwise

from deployments.access.subnet.rules.segments import is_usual
from deployments.access.subnet.rules.ways import can_be_dialled
from deployments.access.subnet.rules.wire import Plan
from deployments.spec.ensemble.workload.networks import PRIVATE, Network


def fault_of(plan: Plan, networks: Mapping[str, Network]) -> str:
    """Return the first thing that is wrong with a plan, or "". `networks` are those of the job, by key."""
    return next(chain(_of_segments(plan, networks), _of_members(plan), _of_addresses(plan)), "")


def _of_segments(plan: Plan, networks: Mapping[str, Network]) -> Iterator[str]:
    for one in plan.segments:
        network = networks.get(one.key)
        if not any(map(one.subnet.subnet_of, PRIVATE)):
            yield f"the subnet {one.subnet} is not private"
        elif network and network.subnet and one.subnet != IPv4Network(network.subnet):
            yield f"the network {network.name} has the subnet {network.subnet}, not {one.subnet}"
        elif network and not network.subnet and not is_usual(one.subnet):
            yield f"the subnet {one.subnet} has a size that no node chooses"
    for one, other in combinations(plan.segments, 2):
        if one.key == other.key or one.subnet.overlaps(other.subnet):
            yield f"the segments with {one.subnet} and {other.subnet} have the same key or addresses"


def _of_members(plan: Plan) -> Iterator[str]:
    ids, subnets = {one.id for one in plan.members}, {one.key: one.subnet for one in plan.segments}
    if len(ids) < len(plan.members):
        yield "two members have the same id"
    for one in plan.members:
        if len({share.segment for share in one.shares}) < len(one.shares):
            yield f"{one.id} has two shares in one segment"
        for share in one.shares:
            subnet = subnets.get(share.segment)
            if subnet is None or not all(part.subnet_of(subnet) for part in share.ranges):
                yield f"{one.id} has addresses outside of their segment"
            elif not any(share.router in part for part in share.ranges):
                yield f"the router of {one.id} has the address {share.router}, which is not in its share"
    named = {key for one in plan.relays for key in (one.left, one.right, one.by)}
    if strangers := (named | {one.via for one in plan.members if one.via}) - ids:
        yield f"{min(strangers)} is no member"
    for endpoint in (each for one in plan.members for each in one.endpoints):
        if not can_be_dialled(endpoint):
            yield f"{endpoint.host} is no address of another machine"


def _of_addresses(plan: Plan) -> Iterator[str]:
    subnets = {one.key: one.subnet for one in plan.segments}
    ranges = sorted(part for one in plan.members for share in one.shares for part in share.ranges)
    for one, following in pairwise(ranges):
        if one.overlaps(following):
            yield f"the addresses {following} are given out twice"
    for name in plan.names:
        if name.segment not in subnets or name.address not in subnets[name.segment]:
            yield f"the name {name.name[:63]} leads to {name.address}, which is outside of its segment"
    for forward in plan.forwards:
        if not any(forward.old in one and forward.new in one for one in subnets.values()):
            yield f"the forward from {forward.old} to {forward.new} leaves its segment"
