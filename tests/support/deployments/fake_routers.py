"""Played routers, which carry a plan out and report on it, and an ensemble for several machines."""

import base64
import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from deployments.engine.advance import deployment_advance
from deployments.models import Deployment, Router
from deployments.networks.rules.segments import list_share_addresses
from deployments.networks.rules.wire import Endpoint, Holding, Link, Name, NetworkPlan, Report, Way
from deployments.networks.services import record_router_report
from node.models import Node
from tests.support.deployments.updates import make_service, run_worker_step


def derive_key(member: str) -> str:
    return base64.b64encode(hashlib.sha256(member.encode()).digest()).decode()


def derive_endpoint(member: str, port: int = 40_000) -> Endpoint:
    return Endpoint(
        host=IPv4Address(bytes([192, 168, *hashlib.sha256(member.encode()).digest()[:2]])), port=port
    )


def make_spread_ensemble(places: Mapping[str, str], version: int = 1, **root: Any) -> dict[str, Any]:
    """Return an ensemble with one service for each name, pinned to the peer id beside it."""
    made = {name: make_service(version) for name in places}
    return {
        "allocations": {name: {k: v for k, v in one.items() if k != "ports"} for name, one in made.items()},
        "nodes": {f"at-{name}": {"allocations": [name], "peer": peer} for name, peer in places.items()},
    } | root


@dataclass
class FakeRouters:
    """The machines of a network. `cut` has the pairs without a direct way, and `routes` what a machine cannot have."""

    cut: set[frozenset[str]] = field(default_factory=set)
    routes: dict[str, IPv4Network] = field(default_factory=dict)
    odd: dict[str, dict[str, Any]] = field(default_factory=dict)
    addresses: dict[tuple[str, str], IPv4Address] = field(default_factory=dict)

    def report(self, plan: NetworkPlan, member: str, names: Iterable[str] = ()) -> Report:
        """Return what a machine says on which the allocations with these names run."""
        own = plan.find_member(member)
        assert own is not None
        usual = next((one for one in own.shares if not one.segment), None)
        route = self.routes.get(member)
        taken = tuple(one.subnet for one in plan.segments if route and one.subnet.overlaps(route))
        report = Report(member=member, generation=plan.generation, taken=taken)
        if usual is not None and not taken:
            free = list_share_addresses(usual) - {usual.router}
            names = names if free else ()  # its containers are in other networks
            for name in names:
                if self.addresses.get((member, name)) not in free:
                    self.addresses[member, name] = min(free - set(self.addresses.values()))
            named = tuple(Name(name=name, address=self.addresses[member, name]) for name in names)
            others = (one.id for one in plan.members if one.public_key and one.id != member and not one.via)
            more = {
                "holdings": (
                    Holding(segment=plan.segments[0], addresses=tuple(one.address for one in named)),
                ),
                "names": named,
                "public_key": derive_key(member),
                "endpoints": (derive_endpoint(member),),
                "links": tuple(self._link(plan, member, other) for other in others),
            }
            report = report.model_copy(update=more)
        return report.model_copy(update=self.odd.get(member, {}))

    def _link(self, plan: NetworkPlan, member: str, other: str) -> Link:
        pair = frozenset((member, other))
        if pair not in self.cut:
            return Link(to=other, way=Way.DIRECT, seen_at=derive_endpoint(other, 50_000))
        relayed = any({one.left, one.right} == pair for one in plan.relays)
        return Link(to=other, way=Way.RELAYED if relayed else Way.NONE)

    def turn(self, deployment: Deployment) -> bool:
        """Let each router of this site report once; return whether any had news."""
        news = False
        for row in Router.objects.filter(deployment=deployment).select_related("node"):
            running = deployment.instances.filter(node=row.node, status="running", current=True)
            report = self.report(
                row.parsed_plan, row.node.peer_id, list(running.values_list("name", flat=True))
            )
            news |= report != row.parsed_report
            record_router_report(deployment.pk, row.node_id, report)
        return news

    def settle(self, deployment: Deployment, *, start: bool = True) -> Deployment:
        """Let the engine, the routers and the workers take turns until nothing is left to do."""
        for _ in range(100):
            deployment_advance(deployment.pk)
            if not (self.turn(deployment) or (start and run_worker_step(deployment))):
                return Deployment.objects.get(pk=deployment.pk)
        raise AssertionError("the plan keeps changing")


def enable_engine(node: Node, engine: str = "") -> Node:
    Node.known.filter(pk=node.pk).update(router_engine=engine or node.name)
    return Node.known.get(pk=node.pk)
