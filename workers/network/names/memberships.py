"""Makes this machine a member of a deployment's network over several machines, and reports what it has there.

`join` compares the plan with the engine and never asks what has happened, so each call also mends.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Final

from deployments.access.subnet.rules.pool import PREFIX
from deployments.access.subnet.rules.wire import Holding, Name, NetworkMember, NetworkPlan, Report, Segment
from deployments.spec.ensemble.workload.networks import DEFAULT_NETWORK, Network
from node.workers.locks import hold_file_lock
from workers.executors.base import Cause, ExecutorError, Membership
from workers.executors.docker.engine import Engine
from workers.executors.docker.rules import documents
from workers.network.firewall.firewall import Firewall
from workers.network.names import lookups, routes
from workers.network.names.endpoints import Endpoints
from workers.network.names.parts import MachineShare, Parts, SegmentShare
from workers.network.names.residents import Resident, Residents
from workers.network.names.separate import Bridge, Bridges
from workers.network.names.subnets import pool_here, subnets_of
from workers.network.names.tool import Tool
from workers.network.router.routers import Routers

TOO_OLD: Final = "its network has no fixed addresses until the deployment has been stopped once"


@dataclass(frozen=True, slots=True)
class Present:
    """The bridges of a deployment that exist and their subnets, by the keys of the segments, and who is in them."""

    bridges: Mapping[str, Bridge]
    subnets: Mapping[str, IPv4Network]
    residents: Sequence[Resident]

    def is_used(self, key: str) -> bool:
        """Say whether an instance or a load balancer is in a segment."""
        return any(key in one.addresses for one in self.residents)

    def fitting(self, places: Mapping[str, SegmentShare]) -> dict[str, SegmentShare]:
        """Return those of the places whose bridges have their subnets."""
        return {key: one for key, one in places.items() if self.subnets.get(key) == one.subnet}

    def holdings(self) -> Iterator[Holding]:
        """Yield the segments in which the node has given out addresses."""
        for key, subnet in self.subnets.items():
            held = {one.addresses[key] for one in self.residents if one.attached and key in one.addresses}
            if held:
                yield Holding(segment=Segment(key=key, subnet=subnet), addresses=tuple(sorted(held)))

    def names(self) -> tuple[Name, ...]:
        """Return the names that lead to these addresses, always in the same order."""
        found = {name for one in self.residents if one.attached for name in one.names}
        return tuple(sorted(found, key=lambda one: (one.segment, one.name, one.address)))


class Memberships:
    """The networks over several machines of which one node is a member. `home` is DMS_HOME."""

    def __init__(self, engine: Engine, firewall: Firewall, node_did: str, home: Path) -> None:
        self._engine = engine
        self._firewall = firewall
        self._networks = firewall.networks
        self._locks = home / "run"
        self._bridges = Bridges(engine, firewall.networks, node_did)
        self._endpoints = Endpoints(engine, home)
        self._parts = Parts(home)
        self._residents = Residents(engine)
        self._routers = Routers(engine, node_did, home)
        self._tool = Tool(engine, node_did, home / "run" / "base-image.lock")
        self._digest = ""
        self._wishes: dict[str, Membership] = {}  # the last one of each deployment

    def engine_digest(self) -> str:
        """Return a text that only the nodes on this engine share; "" if it cannot run routers."""
        if self._routers.lacking():
            return ""
        self._digest = self._digest or self._ask_digest()
        return self._digest

    def _ask_digest(self) -> str:
        with self._engine.errors("asking the engine who it is", Cause.ENGINE_UNREACHABLE):
            client = self._engine.client()
            # The engine's own id may come from a file that several engines share, and Podman's changes.
            made = [one["Id"] for one in client.networks(names=["none"]) if one["Name"] == "none"]
            told = client.info()
        facts = (told.get("Name"), told.get("DockerRootDir"), made or _machine_id())
        return hashlib.sha256(repr(facts).encode()).hexdigest()[:32]

    def join(self, wish: Membership) -> Report:
        """Have the bridges and the router that the plan wants here, and return the machine's report."""
        deployment_id = wish.deployment_id
        with self._turn(deployment_id), self._engine.errors("joining the deployment's private network"):
            present = self._present(deployment_id)
            report = Report(member=wish.member_id, generation=wish.plan.generation)
            if problem := self._routers.lacking() or self._too_old(present):
                return report.model_copy(update={"problem": problem[:500]})
            self._wishes[deployment_id], wanted = wish, _places(wish)
            self._firewall.guard(deployment_id, wish.egress)
            present, places = self._settle(wish, wanted, present)
            if places:
                report = self._route(wish, places, present)
            elif self._parts.stored(deployment_id):
                self._leave(deployment_id, present)
            taken = tuple(one.subnet for key, one in wanted.items() if key not in places)
            told = {"taken": taken, "holdings": tuple(present.holdings()), "names": present.names()}
            return report.model_copy(update=told)

    def expect(self, deployment_id: str) -> None:
        """Tell the router of a container that is about to start in several segments. It asks for all names in one."""
        with self._turn(deployment_id), suppress(ExecutorError):  # the next `join` tries again
            if (wish := self._wishes.get(deployment_id)) and (part := self._parts.of(deployment_id)):
                with self._engine.errors("telling the router of a container"):
                    present = self._present(deployment_id)
                    self._route(wish, present.fitting(part.places), present)

    def leave(self, deployment_id: str) -> None:
        """Give running containers their lookups back, and remove the router."""
        with self._turn(deployment_id), self._engine.errors("leaving the deployment's private network"):
            self._leave(deployment_id, self._present(deployment_id))

    def end(self, deployment_id: str) -> None:
        """Remove the router of a deployment that has ended."""
        with self._turn(deployment_id):
            if self._parts.stored(deployment_id):
                self._routers.remove(deployment_id)
            self._forget(deployment_id)

    def deployments(self) -> list[str]:
        """Return the deployments in which the node takes part. It does not ask the engine."""
        return self._parts.deployments()

    def strays(self) -> list[str]:
        """Return the deployments with a router, and note those that the node has forgotten, as after a restore."""
        found = self._routers.deployments()
        for deployment_id in set(found) - set(self.deployments()):
            self.recall(deployment_id)
        return list(found)

    def recall(self, deployment_id: str) -> None:
        """Note that a router or a container is left from an earlier membership, so that `leave` looks after it."""
        with self._turn(deployment_id):
            if self._parts.stored(deployment_id) is None:
                self._store(deployment_id, left=True)

    def _turn(self, deployment_id: str) -> AbstractContextManager[None]:
        return hold_file_lock(self._locks / f"subnet-{deployment_id[:1]}.lock")  # deployments share 16 locks

    def _present(self, deployment_id: str) -> Present:
        named = self._bridges.of(deployment_id)
        listed = self._engine.client().networks(names=[one.name for one in named])
        found = {one["Name"]: subnets[0] for one in listed if (subnets := subnets_of(one))}
        there = [one for one in named if one.name in found]
        subnets_by_key = {one.key: found[one.name] for one in there}
        return Present(
            {one.key: one for one in there}, subnets_by_key, self._residents.of(deployment_id, there)
        )

    def _too_old(self, present: Present) -> str:
        """Return why a network of an earlier release cannot serve, or "". The engine chooses all its addresses."""
        alone = present.is_used("") and not any(one.attached for one in present.residents)
        return TOO_OLD if alone and not self._endpoints.pool(present.bridges[""]).range else ""

    def _settle(
        self, wish: Membership, wanted: Mapping[str, SegmentShare], present: Present
    ) -> tuple[Present, dict[str, SegmentShare]]:
        """Make the bridges that are missing. Return what is there then, and the places that the machine can have."""
        networks = {one.key: one for one in (DEFAULT_NETWORK, *wish.networks)}
        other = [key for key, one in wanted.items() if present.subnets.get(key) != one.subnet]
        free = [key for key in other if self._may_have(wish, networks[key], wanted[key].subnet, present)]
        if free:
            # The file comes first: a start that makes a bridge meanwhile gives it the planned subnet, too.
            places = {key: one for key, one in wanted.items() if key in free or key not in other}
            self._store(wish.deployment_id, places=places, member_id=wish.member_id, left=False)
            for key in free:
                self._make(wish, networks[key], wanted[key].subnet, present.bridges.get(key))
            present = self._present(wish.deployment_id)
        return present, present.fitting(wanted)

    def _may_have(self, wish: Membership, network: Network, subnet: IPv4Network, present: Present) -> bool:
        """Say whether the bridge of a network may get a subnet."""
        if present.is_used(network.key):
            return False
        if network.subnet:
            return subnet == IPv4Network(network.subnet)  # `Bridges` judges what an ensemble has chosen
        # The machine cannot know which private addresses lie behind its default route. Its owner can.
        if wish.guest and not (subnet.subnet_of(pool_here()) and subnet.prefixlen >= PREFIX):
            return False
        with self._networks.none_in_making():
            needed = routes.needed_here() if self._engine.is_local else ()
            listed: list[documents.Network] = self._engine.client().networks()
        if routes.captured(subnet, needed, (part for one in listed for part in subnets_of(one))):
            return False
        own = present.bridges.get(network.key)
        others = (one for one in listed if any(map(subnet.overlaps, subnets_of(one))))
        return all((own and own.name == one["Name"]) or self._networks.give_up(one["Name"]) for one in others)

    def _make(self, wish: Membership, network: Network, subnet: IPv4Network, before: Bridge | None) -> None:
        """Make a bridge, in place of the empty one `before`. If that is refused, the subnet counts as taken."""
        try:
            if before:
                self._routers.remove(wish.deployment_id)
                self._networks.discard(before.name)
            self._networks.forget(wish.deployment_id)
            self._bridges.ensure(wish.deployment_id, network, guest=wish.guest, planned=subnet)
        except ExecutorError as error:
            if error.cause is Cause.ENGINE_UNREACHABLE:
                raise

    def _route(self, wish: Membership, places: dict[str, SegmentShare], present: Present) -> Report:
        """Have the router, and let the containers ask it for names."""
        deployment_id = wish.deployment_id
        part = self._store(deployment_id, places=places, member_id=wish.member_id, left=False)
        bridges = {key: present.bridges[key].name for key in places}
        self._firewall.cover(deployment_id, bridges.values())
        plan = _with_own(wish.plan, places, present.names())
        report = self._routers.apply(
            deployment_id, wish.member_id, plan, bridges, wish.hosts, views=self._views(present)
        )
        if report.problem:
            self._leave(deployment_id, present)
        else:
            routers = {key: str(one.share.router) for key, one in places.items()}
            led = lookups.lead(self._tool, deployment_id, present.residents, routers, part.led)
            self._store(deployment_id, led=led)
        return report

    def _views(self, present: Present) -> dict[IPv4Address, frozenset[str]]:
        """Return the segments of each container that is in several, or is about to be, by its addresses."""
        booked: dict[str, dict[str, IPv4Address]] = {}
        for key, bridge in present.bridges.items():
            for entry in (one for one in self._endpoints.pools.read(bridge.pool).entries if one.holder):
                booked.setdefault(entry.holder, {})[key] = IPv4Address(entry.address)
        several = (
            one for one in (*(one.addresses for one in present.residents), *booked.values()) if len(one) > 1
        )
        return {address: frozenset(one) for one in several for address in one.values()}

    def _leave(self, deployment_id: str, present: Present) -> None:
        part = self._store(deployment_id, left=True)
        places = present.fitting(part.places)
        if places and any(map(lookups.needs_router, present.residents)):
            bridges = {key: present.bridges[key].name for key in places}
            self._routers.apply(deployment_id, part.member_id, _alone(part.member_id, places), bridges, ())
        else:
            self._routers.remove(deployment_id)
        led = lookups.lead(self._tool, deployment_id, present.residents, {}, part.led)
        if any(one.resolver for one in present.residents):
            self._store(deployment_id, led=led)  # a restart of such a container undoes its detour
        else:
            self._forget(deployment_id)

    def _forget(self, deployment_id: str) -> None:
        self._parts.drop(deployment_id)
        self._wishes.pop(deployment_id, None)
        self._residents.forget(deployment_id)

    def _store(self, deployment_id: str, **changes: object) -> MachineShare:
        part = (self._parts.stored(deployment_id) or MachineShare(since=time.time())).model_copy(
            update=changes
        )
        self._parts.store(deployment_id, part)
        return part


def _places(wish: Membership) -> dict[str, SegmentShare]:
    """Return the places that the plan gives the machine. It makes no bridge for a network that its work lacks."""
    member, known = (
        wish.plan.find_member(wish.member_id),
        {one.key for one in (DEFAULT_NETWORK, *wish.networks)},
    )
    subnets = {one.key: one.subnet for one in wish.plan.segments if one.key in known}
    shares = (one for one in (member.shares if member else ()) if one.segment in subnets)
    return {one.segment: SegmentShare(subnet=subnets[one.segment], share=one) for one in shares}


def _alone(member_id: str, places: Mapping[str, SegmentShare]) -> NetworkPlan:
    """Return the plan of a router without peers, which serves only as a name server."""
    segments = tuple(Segment(key=key, subnet=one.subnet) for key, one in places.items())
    member = NetworkMember(id=member_id, shares=tuple(one.share for one in places.values()))
    return NetworkPlan(generation=1, segments=segments, members=(member,))


def _with_own(plan: NetworkPlan, places: Mapping[str, SegmentShare], own: Sequence[Name]) -> NetworkPlan:
    """Return the plan with the machine's own names as they are now. The plan has them only a moment later."""

    def is_own(name: Name) -> bool:
        return name.segment in places and places[name.segment].has(str(name.address))

    others = (one for one in plan.names if not is_own(one) and one not in own)
    return plan.model_copy(update={"names": (*others, *(one for one in own if one.segment in places))})


def _machine_id() -> str:
    with suppress(OSError):
        return Path("/etc/machine-id").read_text()
    return ""
