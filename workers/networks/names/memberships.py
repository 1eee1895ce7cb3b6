"""Makes this machine a member of a deployment's network across machines, and leads DNS lookups to its router.

`join` compares the plan with the engine and never asks what has happened, so each call also mends.

A container that starts beside a router has it as its first name server, and the engine asks there for each name that it
does not know. The name servers of a running container cannot change, so rules in its namespace translate their address.
"""

import hashlib
import logging
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Final

from capabilities.rules.file_locks import hold_file_lock
from deployments.ensemble.workload.networks import DEFAULT_NETWORK, Network
from deployments.networks.rules.pool import PREFIX
from deployments.networks.rules.wire import Holding, Name, NetworkMember, NetworkPlan, Report, Segment
from workers.docker.engine import Engine
from workers.docker.rules import documents
from workers.executors.base import Cause, ExecutorError, NetworkMembership
from workers.firewall.firewall import Firewall
from workers.networks.names import subnets as routes
from workers.networks.names.connected_containers import ConnectedContainer, ConnectedContainers
from workers.networks.names.deployment_bridges import Bridge, Bridges
from workers.networks.names.endpoints import Endpoints
from workers.networks.names.pools import MachineShare, MachineShareStore, SegmentShare
from workers.networks.names.subnets import list_network_subnets, require_private_pool
from workers.networks.names.tool import NetlinkTool, NetlinkToolError
from workers.networks.router.routers import Routers

TOO_OLD: Final = "its network has no fixed addresses until the deployment has been stopped once"

logger = logging.getLogger(__name__)
AT_ONCE: Final = 4


@dataclass(frozen=True, slots=True)
class NetworkSnapshot:
    """The bridges of a deployment that exist and their subnets, by the keys of the segments, and who is in them."""

    bridges: Mapping[str, Bridge]
    subnets: Mapping[str, IPv4Network]
    residents: Sequence[ConnectedContainer]
    internal_segments: frozenset[str]

    def is_used(self, key: str) -> bool:
        """Say whether an instance or a load balancer is in a segment."""
        return any(key in resident.addresses for resident in self.residents)

    def filter_matching_shares(self, places: Mapping[str, SegmentShare]) -> dict[str, SegmentShare]:
        """Return those of the places whose bridges have their subnets."""
        return {
            key: segment_share
            for key, segment_share in places.items()
            if self.subnets.get(key) == segment_share.subnet
        }

    def list_holdings(self) -> Iterator[Holding]:
        """Yield the segments in which the node has given out addresses."""
        for key, subnet in self.subnets.items():
            held = {
                resident.addresses[key]
                for resident in self.residents
                if resident.has_managed_address and key in resident.addresses
            }
            if held:
                yield Holding(segment=Segment(key=key, subnet=subnet), addresses=tuple(sorted(held)))

    def list_names(self) -> tuple[Name, ...]:
        """Return the names that lead to these addresses, always in the same order."""
        unique_names = {
            name for resident in self.residents if resident.has_managed_address for name in resident.names
        }
        return tuple(sorted(unique_names, key=lambda name: (name.segment, name.name, name.address)))


class Memberships:
    """The networks over several machines of which one node is a member. `home` is DMS_HOME."""

    def __init__(self, engine: Engine, firewall: Firewall, node_did: str, home: Path) -> None:
        self._engine = engine
        self._firewall = firewall
        self._networks = firewall.networks
        self._locks = home / "run"
        self._bridges = Bridges(engine, firewall.networks, node_did)
        self._endpoints = Endpoints(engine, home)
        self._parts = MachineShareStore(home)
        self._residents = ConnectedContainers(engine)
        self._routers = Routers(engine, node_did, home)
        self._tool = NetlinkTool(engine, node_did, home / "run" / "base-image.lock")
        self._digest = ""
        self._desired: dict[str, NetworkMembership] = {}  # the last one of each deployment

    def get_engine_digest(self) -> str:
        """Return a text that only the nodes on this engine share; "" if it cannot run routers."""
        if self._routers.describe_unavailability():
            return ""
        self._digest = self._digest or self._fetch_digest()
        return self._digest

    def _fetch_digest(self) -> str:
        with self._engine.translate_errors("asking the engine who it is", Cause.ENGINE_UNREACHABLE):
            client = self._engine.client()
            # The engine's own id may come from a file that several engines share, and Podman's changes.
            network_ids = [
                network["Id"] for network in client.networks(names=["none"]) if network["Name"] == "none"
            ]
            info = client.info()
        facts = (info.get("Name"), info.get("DockerRootDir"), network_ids or _read_machine_id())
        return hashlib.sha256(repr(facts).encode()).hexdigest()[:32]

    def join(self, membership: NetworkMembership) -> Report:
        """Have the bridges and the router that the plan wants here, and return the machine's report."""
        deployment_id = membership.deployment_id
        with (
            self._hold_lock(deployment_id),
            self._engine.translate_errors("joining the deployment's private network"),
        ):
            snapshot = self._take_snapshot(deployment_id)
            report = Report(member=membership.member_id, generation=membership.plan.generation)
            if problem := self._routers.describe_unavailability() or self._describe_legacy_problem(snapshot):
                return report.model_copy(update={"problem": problem[:500]})
            self._desired[deployment_id], wanted = membership, _select_planned_shares(membership)
            self._firewall.set_egress(deployment_id, membership.egress)
            snapshot, places = self._ensure_bridges(membership, wanted, snapshot)
            if places:
                report = self._apply_router(membership, places, snapshot)
            elif self._parts.find_stored(deployment_id):
                self._leave(deployment_id, snapshot)
            taken = tuple(segment_share.subnet for key, segment_share in wanted.items() if key not in places)
            updates = {
                "taken": taken,
                "holdings": tuple(snapshot.list_holdings()),
                "names": snapshot.list_names(),
            }
            return report.model_copy(update=updates)

    def announce_new_container(self, deployment_id: str) -> None:
        """Tell the router of a container that is about to start in several segments. It asks for all names in one."""
        with self._hold_lock(deployment_id), suppress(ExecutorError):  # the next `join` tries again
            if (membership := self._desired.get(deployment_id)) and (
                part := self._parts.find_active(deployment_id)
            ):
                with self._engine.translate_errors("telling the router of a container"):
                    snapshot = self._take_snapshot(deployment_id)
                    self._apply_router(membership, snapshot.filter_matching_shares(part.places), snapshot)

    def leave(self, deployment_id: str) -> None:
        """Give running containers their lookups back, and remove the router."""
        with (
            self._hold_lock(deployment_id),
            self._engine.translate_errors("leaving the deployment's private network"),
        ):
            self._leave(deployment_id, self._take_snapshot(deployment_id))

    def remove_deployment(self, deployment_id: str) -> None:
        """Remove the router of a deployment that has ended."""
        with self._hold_lock(deployment_id):
            if self._parts.find_stored(deployment_id):
                self._routers.remove(deployment_id)
            self._forget(deployment_id)

    def list_deployments(self) -> list[str]:
        """Return the deployments in which the node takes part. It does not ask the engine."""
        return self._parts.list_deployments()

    def discover_routers(self) -> list[str]:
        """Return the deployments with a router, and note those that the node has forgotten, as after a restore."""
        deployment_ids = self._routers.list_deployments()
        for deployment_id in set(deployment_ids) - set(self.list_deployments()):
            self.record_leftover(deployment_id)
        return list(deployment_ids)

    def record_leftover(self, deployment_id: str) -> None:
        """Note that a router or a container is left from an earlier membership, so that `leave` looks after it."""
        with self._hold_lock(deployment_id):
            if self._parts.find_stored(deployment_id) is None:
                self._store(deployment_id, left=True)

    def _hold_lock(self, deployment_id: str) -> AbstractContextManager[None]:
        return hold_file_lock(self._locks / f"subnet-{deployment_id[:1]}.lock")  # deployments share 16 locks

    def _take_snapshot(self, deployment_id: str) -> NetworkSnapshot:
        bridges = self._bridges.list_bridges(deployment_id)
        engine_networks = self._engine.client().networks(names=[bridge.name for bridge in bridges])
        subnet_by_name = {
            network["Name"]: subnets[0]
            for network in engine_networks
            if (subnets := list_network_subnets(network))
        }
        existing = [bridge for bridge in bridges if bridge.name in subnet_by_name]
        subnets_by_key = {bridge.key: subnet_by_name[bridge.name] for bridge in existing}
        internal_names = {network["Name"] for network in engine_networks if network.get("Internal")}
        return NetworkSnapshot(
            {bridge.key: bridge for bridge in existing},
            subnets_by_key,
            self._residents.list_containers(deployment_id, existing),
            frozenset(bridge.key for bridge in existing if bridge.name in internal_names),
        )

    def _describe_legacy_problem(self, snapshot: NetworkSnapshot) -> str:
        """Return why a network of an earlier release cannot serve, or "". The engine chooses all its addresses."""
        alone = snapshot.is_used("") and not any(
            resident.has_managed_address for resident in snapshot.residents
        )
        return TOO_OLD if alone and not self._endpoints.load_pool(snapshot.bridges[""]).range else ""

    def _ensure_bridges(
        self, membership: NetworkMembership, wanted: Mapping[str, SegmentShare], snapshot: NetworkSnapshot
    ) -> tuple[NetworkSnapshot, dict[str, SegmentShare]]:
        """Make the bridges that are missing. Return what is there then, and the places that the machine can have."""
        networks = {
            segment_share.key: segment_share for segment_share in (DEFAULT_NETWORK, *membership.networks)
        }
        other = [
            key for key, segment_share in wanted.items() if snapshot.subnets.get(key) != segment_share.subnet
        ]
        free = [
            key
            for key in other
            if self._can_use_subnet(membership, networks[key], wanted[key].subnet, snapshot)
        ]
        if free:
            # The file comes first: a start that makes a bridge meanwhile gives it the planned subnet, too.
            places = {
                key: segment_share for key, segment_share in wanted.items() if key in free or key not in other
            }
            self._store(membership.deployment_id, places=places, member_id=membership.member_id, left=False)
            for key in free:
                self._create_bridge(membership, networks[key], wanted[key].subnet, snapshot.bridges.get(key))
            snapshot = self._take_snapshot(membership.deployment_id)
        return snapshot, snapshot.filter_matching_shares(wanted)

    def _can_use_subnet(
        self, membership: NetworkMembership, network: Network, subnet: IPv4Network, snapshot: NetworkSnapshot
    ) -> bool:
        """Say whether the bridge of a network may get a subnet."""
        if snapshot.is_used(network.key):
            return False
        if network.subnet:
            return subnet == IPv4Network(network.subnet)  # `Bridges` judges what an ensemble has chosen
        # The machine cannot know which private addresses lie behind its default route. Its owner can.
        if membership.guest and not (subnet.subnet_of(require_private_pool()) and subnet.prefixlen >= PREFIX):
            return False
        with self._networks.block_creation():
            needed = routes.list_host_networks() if self._engine.is_local else ()
            engine_networks: list[documents.Network] = self._engine.client().networks()
        if routes.find_route_conflict(
            subnet,
            needed,
            (part for engine_network in engine_networks for part in list_network_subnets(engine_network)),
        ):
            return False
        own = snapshot.bridges.get(network.key)
        others = (
            engine_network
            for engine_network in engine_networks
            if any(map(subnet.overlaps, list_network_subnets(engine_network)))
        )
        return all(
            (own and own.name == engine_network["Name"])
            or self._networks.remove_if_spare(engine_network["Name"])
            for engine_network in others
        )

    def _create_bridge(
        self, membership: NetworkMembership, network: Network, subnet: IPv4Network, before: Bridge | None
    ) -> None:
        """Make a bridge, in place of the empty one `before`. If that is refused, the subnet counts as taken."""
        try:
            if before:
                self._routers.remove(membership.deployment_id)
                self._networks.discard(before.name)
            self._networks.forget(membership.deployment_id)
            self._bridges.ensure(membership.deployment_id, network, guest=membership.guest, planned=subnet)
        except ExecutorError as error:
            if error.cause is Cause.ENGINE_UNREACHABLE:
                raise

    def _apply_router(
        self, membership: NetworkMembership, places: dict[str, SegmentShare], snapshot: NetworkSnapshot
    ) -> Report:
        """Have the router, and let the containers ask it for names."""
        deployment_id = membership.deployment_id
        part = self._store(deployment_id, places=places, member_id=membership.member_id, left=False)
        bridges = {key: snapshot.bridges[key].name for key in places}
        self._firewall.ensure_rules(deployment_id, bridges.values())
        plan = _merge_local_names(membership.plan, places, snapshot.list_names())
        report = self._routers.apply(
            deployment_id,
            membership.member_id,
            plan,
            bridges,
            membership.hosts,
            views=self._compute_dns_views(snapshot),
            internal_segments=snapshot.internal_segments,
        )
        if report.problem:
            self._leave(deployment_id, snapshot)
        else:
            routers = {key: str(segment_share.share.router) for key, segment_share in places.items()}
            led = redirect_lookups(self._tool, deployment_id, snapshot.residents, routers, part.led)
            self._store(deployment_id, led=led)
        return report

    def _compute_dns_views(self, snapshot: NetworkSnapshot) -> dict[IPv4Address, frozenset[str]]:
        """Return the segments of each container that is in several, or is about to be, by its addresses."""
        booked: dict[str, dict[str, IPv4Address]] = {}
        for key, bridge in snapshot.bridges.items():
            for entry in (
                pool_entry
                for pool_entry in self._endpoints.pools.read(bridge.pool_name).entries
                if pool_entry.holder
            ):
                booked.setdefault(entry.holder, {})[key] = IPv4Address(entry.address)
        several = (
            addresses
            for addresses in (*(resident.addresses for resident in snapshot.residents), *booked.values())
            if len(addresses) > 1
        )
        return {address: frozenset(addresses) for addresses in several for address in addresses.values()}

    def _leave(self, deployment_id: str, snapshot: NetworkSnapshot) -> None:
        part = self._store(deployment_id, left=True)
        places = snapshot.filter_matching_shares(part.places)
        if places and any(map(needs_router, snapshot.residents)):
            bridges = {key: snapshot.bridges[key].name for key in places}
            self._routers.apply(
                deployment_id,
                part.member_id,
                _build_standalone_plan(part.member_id, places),
                bridges,
                (),
                views=self._compute_dns_views(snapshot),
                internal_segments=snapshot.internal_segments,
            )
        else:
            self._routers.remove(deployment_id)
        led = redirect_lookups(self._tool, deployment_id, snapshot.residents, {}, part.led)
        if any(resident.resolver for resident in snapshot.residents):
            self._store(deployment_id, led=led)  # a restart of such a container undoes its detour
        else:
            self._forget(deployment_id)

    def _forget(self, deployment_id: str) -> None:
        self._parts.drop(deployment_id)
        self._desired.pop(deployment_id, None)
        self._residents.forget(deployment_id)

    def _store(self, deployment_id: str, **changes: object) -> MachineShare:
        part = (self._parts.find_stored(deployment_id) or MachineShare(since=time.time())).model_copy(
            update=changes
        )
        self._parts.store(deployment_id, part)
        return part


def _select_planned_shares(membership: NetworkMembership) -> dict[str, SegmentShare]:
    """Return the places that the plan gives the machine. It makes no bridge for a network that its work lacks."""
    member, network_keys = (
        membership.plan.find_member(membership.member_id),
        {network.key for network in (DEFAULT_NETWORK, *membership.networks)},
    )
    subnets = {
        segment.key: segment.subnet for segment in membership.plan.segments if segment.key in network_keys
    }
    shares = (share for share in (member.shares if member else ()) if share.segment in subnets)
    return {share.segment: SegmentShare(subnet=subnets[share.segment], share=share) for share in shares}


def _build_standalone_plan(member_id: str, places: Mapping[str, SegmentShare]) -> NetworkPlan:
    """Return the plan of a router without peers, which serves only as a name server."""
    segments = tuple(Segment(key=key, subnet=segment_share.subnet) for key, segment_share in places.items())
    member = NetworkMember(
        id=member_id, shares=tuple(segment_share.share for segment_share in places.values())
    )
    return NetworkPlan(generation=1, segments=segments, members=(member,))


def _merge_local_names(
    plan: NetworkPlan, places: Mapping[str, SegmentShare], own: Sequence[Name]
) -> NetworkPlan:
    """Return the plan with the machine's own names as they are now. The plan has them only a moment later."""

    def is_own(name: Name) -> bool:
        return name.segment in places and places[name.segment].has_address(str(name.address))

    others = (name for name in plan.names if not is_own(name) and name not in own)
    return plan.model_copy(update={"names": (*others, *(name for name in own if name.segment in places))})


def _read_machine_id() -> str:
    with suppress(OSError):
        return Path("/etc/machine-id").read_text()
    return ""


@dataclass(frozen=True, slots=True)
class DnsRedirect:
    """Lookups go to `server` `instead_of` one name server, or else of all. Without a `server` there is no detour."""

    server: str = ""
    instead_of: str = ""


def choose_dns_redirect(resident: ConnectedContainer, routers: Mapping[str, str]) -> DnsRedirect:
    """Return what a container needs. `routers` has the router's address in each segment, and is empty without one."""
    near = [routers[key] for key in resident.addresses if key in routers]
    if resident.resolver in near:
        return DnsRedirect()
    # The machine's own name servers follow the router.
    others = near or resident.servers[1:]
    return DnsRedirect(others[0], resident.resolver) if others else DnsRedirect()


def needs_router(resident: ConnectedContainer) -> bool:
    """Say whether a running container knows no other name server than the router."""
    return resident.uses_default_dns and resident.servers == (resident.resolver,)


def redirect_lookups(
    tool: NetlinkTool,
    deployment_id: str,
    residents: Iterable[ConnectedContainer],
    routers: Mapping[str, str],
    redirected: Mapping[str, str],
) -> dict[str, str]:
    """Give each container the detour that it needs.

    `redirected` and the result say which ones have one, by their ids.
    """
    dns_clients = [resident for resident in residents if resident.uses_default_dns]
    with ThreadPoolExecutor(AT_ONCE) as pool:
        marks = pool.map(partial(_redirect_container, tool, deployment_id, routers, redirected), dns_clients)
        return {resident.id: mark for resident, mark in zip(dns_clients, marks, strict=True) if mark}


def _redirect_container(
    tool: NetlinkTool,
    deployment_id: str,
    routers: Mapping[str, str],
    redirected: Mapping[str, str],
    resident: ConnectedContainer,
) -> str:
    redirect, before = choose_dns_redirect(resident, routers), redirected.get(resident.id, "")
    mark = f"{redirect.server} {resident.stamp}" if redirect.server else ""
    if mark == before:
        return mark
    try:
        tool.run_in_sidecar(deployment_id, resident.id, ("look_up", redirect.server, redirect.instead_of))
    except ExecutorError as error:
        logger.warning("leading the lookups of the container %s: %s", resident.id[:12], error.detail)
        if not isinstance(error, NetlinkToolError):
            return before  # the container has ended, or the next turn tries again
    return mark
