"""The checks that a provider makes before it follows the plan of another site."""

from collections.abc import Iterator, Mapping
from ipaddress import IPv4Network
from itertools import chain, combinations, pairwise

from deployments.ensemble.workload.networks import PRIVATE, Network
from deployments.networks.rules.planning import can_be_dialled
from deployments.networks.rules.segments import is_auto_assignable
from deployments.networks.rules.wire import NetworkPlan


def find_network_plan_error(plan: NetworkPlan, networks: Mapping[str, Network]) -> str:
    """Return the first thing that is wrong with a plan, or "". `networks` are those of the job, by key."""
    return next(
        chain(_iter_segment_errors(plan, networks), _iter_member_errors(plan), _iter_address_errors(plan)), ""
    )


def _iter_segment_errors(plan: NetworkPlan, networks: Mapping[str, Network]) -> Iterator[str]:
    for segment in plan.segments:
        network = networks.get(segment.key)
        if not any(map(segment.subnet.subnet_of, PRIVATE)):
            yield f"the subnet {segment.subnet} is not private"
        elif network and network.subnet and segment.subnet != IPv4Network(network.subnet):
            yield f"the network {network.name} has the subnet {network.subnet}, not {segment.subnet}"
        elif network and not network.subnet and not is_auto_assignable(segment.subnet):
            yield f"the subnet {segment.subnet} has a size that no node chooses"
    for segment, other in combinations(plan.segments, 2):
        if segment.key == other.key or segment.subnet.overlaps(other.subnet):
            yield f"the segments with {segment.subnet} and {other.subnet} have the same key or addresses"


def _iter_member_errors(plan: NetworkPlan) -> Iterator[str]:
    ids, subnets = (
        {member.id for member in plan.members},
        {segment.key: segment.subnet for segment in plan.segments},
    )
    if len(ids) < len(plan.members):
        yield "two members have the same id"
    for member in plan.members:
        if len({share.segment for share in member.shares}) < len(member.shares):
            yield f"{member.id} has two shares in one segment"
        for share in member.shares:
            subnet = subnets.get(share.segment)
            if subnet is None or not all(part.subnet_of(subnet) for part in share.ranges):
                yield f"{member.id} has addresses outside of their segment"
            elif not any(share.router in part for part in share.ranges):
                yield f"the router of {member.id} has the address {share.router}, which is not in its share"
    named = {key for relay in plan.relays for key in (relay.left, relay.right, relay.by)}
    if strangers := (named | {member.via for member in plan.members if member.via}) - ids:
        yield f"{min(strangers)} is no member"
    for endpoint in (candidate for member in plan.members for candidate in member.endpoints):
        if not can_be_dialled(endpoint):
            yield f"{endpoint.host} is no address of another machine"


def _iter_address_errors(plan: NetworkPlan) -> Iterator[str]:
    subnets = {segment.key: segment.subnet for segment in plan.segments}
    ranges = sorted(part for member in plan.members for share in member.shares for part in share.ranges)
    for block, following in pairwise(ranges):
        if block.overlaps(following):
            yield f"the addresses {following} are given out twice"
    for name in plan.names:
        if name.segment not in subnets or name.address not in subnets[name.segment]:
            yield f"the name {name.name[:63]} leads to {name.address}, which is outside of its segment"
    for forward in plan.forwards:
        if not any(forward.old in subnet and forward.new in subnet for subnet in subnets.values()):
            yield f"the forward from {forward.old} to {forward.new} leaves its segment"
