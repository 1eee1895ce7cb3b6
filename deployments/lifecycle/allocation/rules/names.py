"""Which instance answers to which names on a node, and where the load balancers of its services lead."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from deployments.rules.ports import PortBinding
from deployments.spec.ensemble.model import AllocationSpec, Ensemble
from deployments.spec.ensemble.workload.networks import USUAL, Attachment, Network


@dataclass(frozen=True, slots=True)
class Naming:
    """The names that an instance has itself. All that have the same `key` pass them on to each other."""

    key: str
    names: tuple[str, ...]
    balanced: bool = False
    of_balancer: tuple[str, ...] = ()
    places: tuple[Attachment, ...] = (Attachment(),)

    def names_in(self, place: Attachment) -> tuple[str, ...]:
        """Return the names that it has itself in one of its networks. A load balancer takes the aliases."""
        return self.names if self.balanced else (*self.names, *place.aliases)


def naming_of(spec: AllocationSpec, dns_name: str) -> Naming | None:
    """Return the names of an allocation; None if it has no address in the ensemble's network."""
    workload = spec.workload
    if not spec.in_ensemble_network or workload.in_host_network:
        return None
    given = workload.network_aliases
    places = workload.attachments
    if not spec.balanced:
        return Naming(spec.name, (dns_name, *given), places=places)
    common = tuple(filter(None, (spec.copy_of, *given)))
    if spec.name == spec.service or dns_name in common:
        return Naming("", (), balanced=True, of_balancer=(dns_name, *common), places=places)
    return Naming(spec.name, (dns_name,), balanced=True, of_balancer=common, places=places)


def redirects_of(ensemble: Ensemble, name: str) -> tuple[PortBinding, ...]:
    """Return the fixed public ports at which an allocation answers to its neighbours, too.

    NuNet DMS binds them at the allocation's address. Compose does not, and its services keep their containers.
    """
    spec, node = ensemble.allocations.get(name), ensemble.node_of(name)
    if spec is None or node is None or spec.workload.keep_container:
        return ()
    ports = node.ports_by_allocation.get(name, ())
    taken = {(port.private, port.protocol) for port in ports}
    fixed = (port for port in ports if port.public and (port.public, port.protocol) not in taken)
    return tuple(dict.fromkeys(PortBinding(port.public, port.private, port.protocol) for port in fixed))


def chosen_beside(ensemble: Ensemble, name: str) -> tuple[Attachment, ...]:
    """Return the places in subnets of the ensemble's choice that an allocation and its neighbours have."""
    node = ensemble.node_of(name)
    listed = (ensemble.allocations[other].workload for other in (node.allocations if node else ()))
    places = (one for workload in listed for one in workload.attachments)
    return tuple(dict.fromkeys(one for one in places if one.network.subnet))


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """An instance on the node that has been asked to start, and has not ended."""

    id: str
    service: str
    naming: Naming
    ports: tuple[PortBinding, ...] = ()
    # Neighbours reach these private ports by their public numbers, too.
    redirects: tuple[PortBinding, ...] = ()
    current: bool = True
    leaving: bool = False
    running: bool = True
    in_group: bool = False  # the other copies need its name to get ready
    ready: bool = True  # it is up, and not unhealthy


@dataclass(frozen=True, slots=True)
class Balancer:
    """The names and public ports of a service in one network, and the instances to which they lead."""

    service: str
    names: tuple[str, ...]
    ports: tuple[PortBinding, ...]
    targets: tuple[str, ...]
    network: Network = field(default=USUAL, repr=False)

    @property
    def id(self) -> str:
        """Its name among the ids of instances."""
        # The labels of running containers have this word for a load balancer.
        return f"front of {self.service}" + (f" in {self.network.key}" if self.network.key else "")


@dataclass(frozen=True, slots=True)
class Layout:
    """The wanted layout of a deployment on a node: the `named` instances answer to their names.

    `networks` has the keys of the networks in which it has instances. `redirects` has those of each running instance;
    they are needless while the deployment is `alone`, with one allocation, and has no router.
    """

    named: Mapping[str, Naming] = field(default_factory=dict)
    balancers: tuple[Balancer, ...] = ()
    live: frozenset[str] = frozenset()
    networks: frozenset[str] = frozenset()
    redirects: Mapping[str, tuple[PortBinding, ...]] = field(default_factory=dict)
    alone: bool = False

    def names_in(self, key: str) -> dict[str, tuple[str, ...]]:
        """Return the names in the network with this key, by the ids of their instances and load balancers."""
        return {
            holder: naming.names_in(place)
            for holder, naming in self.named.items()
            for place in naming.places
            if place.network.key == key
        } | {balancer.id: balancer.names for balancer in self.balancers if balancer.network.key == key}


def layout_of(members: Sequence[Member], *, alone: bool = False) -> Layout:
    """Return the layout for the instances of one deployment, which come from the oldest to the newest.

    An instance gets its names when it is ready, or when no other one of its service could answer.
    """
    services: dict[str, list[Member]] = {}
    for one in members:
        services.setdefault(one.service, []).append(one)
    named = {
        one.id: one.naming
        for kin in services.values()
        for one in kin
        if one.running and not one.leaving
        if one.ready or one.in_group or all(other.leaving for other in kin if other is not one)
    }
    balancers = (balancer for service, kin in services.items() for balancer in _balancers(service, kin))
    networks = (place.network.key for one in members for place in one.naming.places)
    redirects = {one.id: one.redirects for one in members if one.redirects and one.running}
    return Layout(
        named, tuple(balancers), frozenset(one.id for one in members), frozenset(networks), redirects, alone
    )


def _balancers(service: str, kin: Sequence[Member]) -> Iterator[Balancer]:
    """Yield a load balancer for each network of the service. One that was in several could forward between them."""
    if not (shaping := _shaping(kin)):
        return
    ports = {(port.public, port.protocol, port.address): port for one in shaping for port in one.ports}
    public = shaping[-1].naming.places[0].network
    for network in dict.fromkeys(
        at.network for one in kin if one.naming.balanced for at in one.naming.places
    ):
        there = {one: at for one in kin for at in one.naming.places if at.network == network}
        names = {name for one in _shaping(there) for name in (*one.naming.of_balancer, *there[one].aliases)}
        held = tuple(ports[key] for key in sorted(ports)) if network == public else ()
        yield Balancer(service, tuple(sorted(names)), held, _targets(there), network)


def _shaping(kin: Iterable[Member]) -> list[Member]:
    """Return the instances that decide the names and ports of a load balancer."""
    balanced = [one for one in kin if one.naming.balanced]
    return [one for one in balanced if one.current and not one.leaving] or balanced


def _targets(kin: Iterable[Member]) -> tuple[str, ...]:
    """Return the current instances that are ready. Without any, the next best are better than a refusal."""
    ranks = {one.id: (not one.ready, one.leaving, not one.current) for one in kin if one.running}
    best = min(ranks.values(), default=None)
    return tuple(key for key, rank in ranks.items() if rank == best)
