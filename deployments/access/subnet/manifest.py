"""The original's SubnetManifest of a deployment. It has only addresses that are in one network."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from deployments.access.subnet.rules.pool import PREFIX, private_pool
from deployments.access.subnet.rules.wire import Plan
from deployments.lifecycle.version.selectors import readable
from deployments.models import Deployment, Subnet
from deployments.spec.ensemble.manifest import dns_record, subnet_manifest
from deployments.spec.ensemble.workload.networks import USUAL, Network
from deployments.spec.formats.manifest import SubnetManifest


@dataclass(frozen=True, slots=True)
class Addressed:
    """An allocation with its manifest key, the peer id of its node, and its address if it has one yet."""

    key: str
    name: str
    dns_name: str
    peer: str
    address: str


def subnet_of(deployment: Deployment, allocations: Sequence[Addressed]) -> SubnetManifest:
    """Return the manifest. With several networks, `cidr` is the usual one, or else that of the first allocation."""
    row = (
        Subnet.objects.filter(pk=deployment.pk).only("plan", "troubles").first()
        if deployment.has_subnet
        else None
    )
    plan = row.planned if row and row.plan else None
    if row and plan:
        inside = [one for one in allocations if plan.member(one.peer) and one.peer not in row.troubles]
    else:
        inside = list(allocations) if len({one.peer for one in allocations}) == 1 else []
    inside = [one for one in inside if one.address]
    subnet, gateway = _range(deployment, plan, inside)
    peers = {one.address: one.peer for one in inside}
    records = {dns_record(one.dns_name): one.address for one in allocations}
    for name in plan.names if plan else ():
        records.setdefault(dns_record(name.name), str(name.address))
    return subnet_manifest(
        subnet=subnet,
        gateway=gateway,
        peers=(_peers(plan) if plan else {}) | peers,
        addresses={one.key: one.address for one in inside},
        dns_records=records,
    )


def _peers(plan: Plan) -> dict[str, str]:
    """Return the member behind the address of each router, client and name."""
    found: dict[str, str] = {}
    for member in plan.members:
        for share in member.shares:
            named = (one.address for one in plan.names if any(one.address in part for part in share.ranges))
            found |= dict.fromkeys(map(str, (share.router, *named)), member.id)
    return found


def _range(
    deployment: Deployment, plan: Plan | None, inside: Sequence[Addressed]
) -> tuple[IPv4Network | None, str]:
    """Return the subnet and its gateway; nothing if only the node knows them."""
    ensemble = readable(deployment.version_id)
    specs = ensemble.allocations if ensemble else {}
    first: dict[Network, str] = {}
    for one in (one for one in inside if one.name in specs):
        first.setdefault(specs[one.name].workload.attachments[0].network, one.address)
    network = USUAL if USUAL in first else next(iter(first), USUAL)
    if network.subnet:
        return IPv4Network(network.subnet), network.machine_address
    subnet = next((one.subnet for one in plan.segments if one.key == network.key), None) if plan else None
    if subnet is None and _in_pool(first.get(network, "")):
        subnet = IPv4Network((first[network], PREFIX), strict=False)
    return subnet, str(subnet[1]) if subnet else ""


def _in_pool(address: str) -> bool:
    try:
        return IPv4Address(address) in private_pool()
    except ValueError:  # another site has reported it
        return False
