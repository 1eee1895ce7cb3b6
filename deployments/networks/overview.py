"""A deployment's private network as people see it: its names, its machines, and the links between them."""

from collections.abc import Iterator, Mapping
from ipaddress import IPv4Address
from itertools import combinations
from typing import Literal

from pydantic import Field

from deployments.models import Deployment, Subnet
from deployments.networks.rules.wire import NetworkMember, NetworkPlan, Way
from deployments.rules import states
from node.actors.rules.message import Message
from node.models import Node
from node.peers.selectors.names import SiteNames


class NetworkSegment(Message):
    """One of the deployment's networks."""

    network: str = Field(alias="Network")
    subnet: str = Field(alias="Subnet")


class NetworkName(Message):
    """A name, and one address to which it leads."""

    name: str = Field(alias="Name")
    network: str = Field(alias="Network")
    address: str = Field(alias="Address")
    machine: str = Field(alias="Machine")


class NetworkMachine(Message):
    """A machine that takes part, or should."""

    id: str = Field(alias="ID", description="Its peer id.")
    name: str = Field(alias="Name")
    routers: list[str] = Field(alias="Routers", description="The addresses of its router in the networks.")
    endpoint: str = Field(alias="Endpoint", description="The UDP port at which others dial it first.")
    joined: bool = Field(alias="Joined", description="The machine itself reaches the allocations.")
    problem: str = Field(alias="Problem", description="The reason for which it is not in the network.")


class NetworkLink(Message):
    """The way between two machines."""

    left: str = Field(alias="Left")
    right: str = Field(alias="Right")
    way: Literal["direct", "relayed", "connecting", "none"] = Field(alias="Way")
    relay: str = Field(alias="Relay", description="The machine that passes the encrypted packets on.")
    round_trip_ms: float | None = Field(None, alias="RoundTripMs")
    since: str = Field(alias="Since", description="The time since which there is no way.")


class NetworkOverview(Message):
    """The private network of a deployment. Without routers, only `Names` has entries."""

    segments: list[NetworkSegment] = Field(default_factory=list, alias="Networks")
    names: list[NetworkName] = Field(default_factory=list, alias="Names")
    machines: list[NetworkMachine] = Field(default_factory=list, alias="Machines")
    links: list[NetworkLink] = Field(default_factory=list, alias="Links")


def build_network_overview(deployment: Deployment) -> NetworkOverview:
    """Return the network of a deployment; an empty one after its end."""
    if deployment.status in states.TERMINAL:
        return NetworkOverview()
    subnet = Subnet.objects.filter(pk=deployment.pk).first()
    plan = subnet.parsed_plan if subnet else None
    members = [member for member in plan.members if not member.via] if plan else []
    problems: Mapping[str, str] = subnet.troubles if subnet else {}
    rows = deployment.allocations.exclude(status__in=states.ALLOCATION_TERMINAL).exclude(priv_addr="")
    running = list(rows.order_by("name").values_list("dns_name", "priv_addr", "node__peer_id"))
    machine_names = _load_machine_names(
        {*(member.id for member in members), *problems, *(peer for _, _, peer in running)}
    )
    planned = list(_iter_names(plan, machine_names)) if plan else []
    planned_pairs = {(entry.name, entry.address) for entry in planned}
    # The plan lacks the names of a machine without a router.
    local = [
        NetworkName(name=name, network="", address=address, machine=machine_names[peer])
        for name, address, peer in running
        if (name, address) not in planned_pairs
    ]
    machines = [
        _build_machine(member, machine_names[member.id], problems.get(member.id, "")) for member in members
    ]
    apart = sorted(problems.keys() - {member.id for member in members})
    return NetworkOverview(
        segments=[
            NetworkSegment(network=_format_network_name(segment.key), subnet=str(segment.subnet))
            for segment in (plan.segments if plan else ())
        ],
        names=sorted(planned + local, key=lambda entry: (entry.name, entry.network, entry.address)),
        machines=machines
        + [_build_machine(NetworkMember(id=key), machine_names[key], problems[key]) for key in apart],
        links=list(_iter_links(subnet, members, machine_names)) if subnet else [],
    )


def _format_network_name(key: str) -> str:
    return key or "default"


def _load_machine_names(peer_ids: set[str]) -> dict[str, str]:
    """Return the name of each machine, with its site if that is another one and has a different name."""
    names, sites = {key: key for key in peer_ids}, SiteNames()
    for key, name, did in Node.known.filter(peer_id__in=peer_ids).values_list("peer_id", "name", "site"):
        site = sites.name(did)
        names[key] = name if site in ("", name) else f"{name} of {site}"
    return names


def _build_machine(member: NetworkMember, name: str, problem: str) -> NetworkMachine:
    return NetworkMachine(
        id=member.id,
        name=name,
        routers=[str(share.router) for share in member.shares],
        endpoint=next((f"{endpoint.host}:{endpoint.port}" for endpoint in member.endpoints), ""),
        joined=member.host,
        problem=problem,
    )


def _iter_names(plan: NetworkPlan, machine_names: Mapping[str, str]) -> Iterator[NetworkName]:
    holders: dict[IPv4Address, str] = {
        address: machine_names.get(member.id, "")
        for member in plan.members
        for share in member.shares
        for block in share.ranges
        for address in block
    }
    for record in plan.names:
        yield NetworkName(
            name=record.name,
            network=_format_network_name(record.segment),
            address=str(record.address),
            machine=holders.get(record.address, ""),
        )


def _iter_links(
    subnet: Subnet, members: list[NetworkMember], machine_names: Mapping[str, str]
) -> Iterator[NetworkLink]:
    """Yield the link of each pair of machines that share a network. An outage outweighs a report, which may be old."""
    seen = {(key, link.to): link for key, report in subnet.parsed_reports.items() for link in report.links}
    down = {frozenset((outage.left, outage.right)): outage.since for outage in subnet.outages}
    relays = {frozenset((relay.left, relay.right)): relay.by for relay in subnet.parsed_plan.relays}
    for left, right in combinations(members, 2):
        pair = frozenset((left.id, right.id))
        if pair not in down and {share.segment for share in left.shares}.isdisjoint(
            share.segment for share in right.shares
        ):
            continue
        both = (seen.get((left.id, right.id)), seen.get((right.id, left.id)))
        up = [link for link in both if link and link.way is not Way.NONE and pair not in down]
        relayed = any(link.way is Way.RELAYED for link in up)
        yield NetworkLink(
            left=machine_names[left.id],
            right=machine_names[right.id],
            way="none" if pair in down else "relayed" if relayed else "direct" if up else "connecting",
            relay=machine_names.get(relays.get(pair, ""), "") if relayed else "",
            round_trip_ms=next((link.round_trip_ms for link in up if link.round_trip_ms is not None), None),
            since=down[pair].isoformat() if pair in down else "",
        )
