"""The original's SubnetManifest of a deployment. It has only addresses that are in one network."""

from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from deployments.ensemble.manifest import build_subnet_manifest, format_internal_dns_name
from deployments.ensemble.workload.networks import DEFAULT_NETWORK, Network
from deployments.formats.manifest import SubnetManifest
from deployments.models import Deployment, Subnet
from deployments.networks.rules.pool import PREFIX, read_private_pool
from deployments.networks.rules.wire import NetworkPlan
from deployments.versions.selectors import find_readable_ensemble


@dataclass(frozen=True, slots=True)
class AllocationAddress:
    """An allocation with its manifest key, the peer id of its node, and its address if it has one yet."""

    key: str
    name: str
    dns_name: str
    peer: str
    address: str


def build_deployment_subnet(
    deployment: Deployment, allocations: Sequence[AllocationAddress]
) -> SubnetManifest:
    """Return the manifest. With several networks, `cidr` is the usual one, or else that of the first allocation."""
    row = (
        Subnet.objects.filter(pk=deployment.pk).only("plan", "troubles").first()
        if deployment.has_subnet
        else None
    )
    plan = row.parsed_plan if row and row.plan else None
    if row and plan:
        inside = [
            allocation
            for allocation in allocations
            if plan.find_member(allocation.peer) and allocation.peer not in row.troubles
        ]
    else:
        inside = list(allocations) if len({allocation.peer for allocation in allocations}) == 1 else []
    inside = [allocation for allocation in inside if allocation.address]
    subnet, gateway = _resolve_cidr_and_gateway(deployment, plan, inside)
    peers = {allocation.address: allocation.peer for allocation in inside}
    records = {
        format_internal_dns_name(allocation.dns_name): allocation.address for allocation in allocations
    }
    for name in plan.names if plan else ():
        records.setdefault(format_internal_dns_name(name.name), str(name.address))
    return build_subnet_manifest(
        subnet=subnet,
        gateway=gateway,
        peers=(_map_addresses_to_members(plan) if plan else {}) | peers,
        addresses={allocation.key: allocation.address for allocation in inside},
        dns_records=records,
    )


def _map_addresses_to_members(plan: NetworkPlan) -> dict[str, str]:
    """Return the member behind the address of each router, client and name."""
    members_by_address: dict[str, str] = {}
    for member in plan.members:
        for share in member.shares:
            named = (
                name.address for name in plan.names if any(name.address in part for part in share.ranges)
            )
            members_by_address |= dict.fromkeys(map(str, (share.router, *named)), member.id)
    return members_by_address


def _resolve_cidr_and_gateway(
    deployment: Deployment, plan: NetworkPlan | None, inside: Sequence[AllocationAddress]
) -> tuple[IPv4Network | None, str]:
    """Return the subnet and its gateway; nothing if only the node knows them."""
    ensemble = find_readable_ensemble(deployment.version_id)
    specs = ensemble.allocations if ensemble else {}
    first: dict[Network, str] = {}
    for allocation in (allocation for allocation in inside if allocation.name in specs):
        first.setdefault(specs[allocation.name].workload.attachments[0].network, allocation.address)
    network = DEFAULT_NETWORK if DEFAULT_NETWORK in first else next(iter(first), DEFAULT_NETWORK)
    if network.subnet:
        return IPv4Network(network.subnet), network.gateway_address
    subnet = (
        next((segment.subnet for segment in plan.segments if segment.key == network.key), None)
        if plan
        else None
    )
    if subnet is None and _is_in_pool(first.get(network, "")):
        subnet = IPv4Network((first[network], PREFIX), strict=False)
    return subnet, str(subnet[1]) if subnet else ""


def _is_in_pool(address: str) -> bool:
    try:
        return IPv4Address(address) in read_private_pool()
    except ValueError:  # another site has reported it
        return False
