"""Which instance answers to which names on a node, and where the load balancers of its services lead."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.ensemble.workload.networks import DEFAULT_NETWORK, Network, NetworkAttachment
from deployments.rules.ports import PortBinding


@dataclass(frozen=True, slots=True)
class InstanceNames:
    """The names that an instance has itself. All that have the same `key` pass them on to each other."""

    key: str
    names: tuple[str, ...]
    balanced: bool = False
    of_balancer: tuple[str, ...] = ()
    places: tuple[NetworkAttachment, ...] = (NetworkAttachment(),)

    def list_names(self, place: NetworkAttachment) -> tuple[str, ...]:
        """Return the names that it has itself in one of its networks. A load balancer takes the aliases."""
        return self.names if self.balanced else (*self.names, *place.aliases)


def build_instance_names(spec: AllocationSpec, dns_name: str) -> InstanceNames | None:
    """Return the names of an allocation; None if it has no address in the ensemble's network."""
    workload = spec.workload
    if not spec.in_ensemble_network or workload.in_host_network:
        return None
    aliases = workload.network_aliases
    places = workload.attachments
    if not spec.is_load_balanced:
        return InstanceNames(spec.name, (dns_name, *aliases), places=places)
    common = tuple(filter(None, (spec.copy_of, *aliases)))
    if spec.name == spec.service or dns_name in common:
        return InstanceNames("", (), balanced=True, of_balancer=(dns_name, *common), places=places)
    return InstanceNames(spec.name, (dns_name,), balanced=True, of_balancer=common, places=places)


def list_port_redirects(ensemble: Ensemble, name: str) -> tuple[PortBinding, ...]:
    """Return the fixed public ports at which an allocation answers to its neighbours, too.

    NuNet DMS binds them at the allocation's address. Compose does not, and its services keep their containers.
    """
    spec, node = ensemble.allocations.get(name), ensemble.find_allocation_node(name)
    if spec is None or node is None or spec.workload.keep_container:
        return ()
    ports = node.ports_by_allocation.get(name, ())
    taken = {(port.private, port.protocol) for port in ports}
    fixed = (port for port in ports if port.public and (port.public, port.protocol) not in taken)
    return tuple(dict.fromkeys(PortBinding(port.public, port.private, port.protocol) for port in fixed))


def list_subnet_attachments(ensemble: Ensemble, name: str) -> tuple[NetworkAttachment, ...]:
    """Return the places in subnets of the ensemble's choice that an allocation and its neighbours have."""
    node = ensemble.find_allocation_node(name)
    workloads = (ensemble.allocations[other].workload for other in (node.allocations if node else ()))
    places = (attachment for workload in workloads for attachment in workload.attachments)
    return tuple(dict.fromkeys(attachment for attachment in places if attachment.network.subnet))


@dataclass(frozen=True, slots=True, kw_only=True)
class LayoutInstance:
    """An instance on the node that has been asked to start, and has not ended."""

    id: str
    service: str
    naming: InstanceNames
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
    network: Network = field(default=DEFAULT_NETWORK, repr=False)

    @property
    def id(self) -> str:
        """Its name among the ids of instances."""
        # The labels of running containers have this word for a load balancer.
        return f"front of {self.service}" + (f" in {self.network.key}" if self.network.key else "")


@dataclass(frozen=True, slots=True)
class NameLayout:
    """The wanted layout of a deployment on a node: the `named` instances answer to their names.

    `networks` has the keys of the networks in which it has instances. `redirects` has those of each running instance;
    they are needless while the deployment is `alone`, with one allocation, and has no router.
    """

    named: Mapping[str, InstanceNames] = field(default_factory=dict)
    balancers: tuple[Balancer, ...] = ()
    live: frozenset[str] = frozenset()
    networks: frozenset[str] = frozenset()
    redirects: Mapping[str, tuple[PortBinding, ...]] = field(default_factory=dict)
    alone: bool = False

    def map_network_names(self, key: str) -> dict[str, tuple[str, ...]]:
        """Return the names in the network with this key, by the ids of their instances and load balancers."""
        return {
            holder: naming.list_names(place)
            for holder, naming in self.named.items()
            for place in naming.places
            if place.network.key == key
        } | {balancer.id: balancer.names for balancer in self.balancers if balancer.network.key == key}


def compute_name_layout(members: Sequence[LayoutInstance], *, alone: bool = False) -> NameLayout:
    """Return the layout for the instances of one deployment, which come from the oldest to the newest.

    An instance gets its names when it is ready, or when no other one of its service could answer.
    """
    services: dict[str, list[LayoutInstance]] = {}
    for instance in members:
        services.setdefault(instance.service, []).append(instance)
    named = {
        instance.id: instance.naming
        for replicas in services.values()
        for instance in replicas
        if instance.running and not instance.leaving
        if instance.ready
        or instance.in_group
        or all(other.leaving for other in replicas if other is not instance)
    }
    balancers = (
        balancer for service, replicas in services.items() for balancer in _iter_balancers(service, replicas)
    )
    networks = (place.network.key for instance in members for place in instance.naming.places)
    redirects = {
        instance.id: instance.redirects for instance in members if instance.redirects and instance.running
    }
    return NameLayout(
        named,
        tuple(balancers),
        frozenset(instance.id for instance in members),
        frozenset(networks),
        redirects,
        alone,
    )


def _iter_balancers(service: str, replicas: Sequence[LayoutInstance]) -> Iterator[Balancer]:
    """Yield a load balancer for each network of the service. One that was in several could forward between them."""
    if not (defining := _list_defining_instances(replicas)):
        return
    ports = {
        (port.public, port.protocol, port.address): port for instance in defining for port in instance.ports
    }
    # Replicas differ while their address changes. A port cannot listen on one address and on all, so the narrower wins.
    for number, protocol, address in list(ports):
        if address:
            ports.pop((number, protocol, ""), None)
    public = defining[-1].naming.places[0].network
    for network in dict.fromkeys(
        attachment.network
        for instance in replicas
        if instance.naming.balanced
        for attachment in instance.naming.places
    ):
        attachments = {
            instance: attachment
            for instance in replicas
            for attachment in instance.naming.places
            if attachment.network == network
        }
        names = {
            name
            for instance in _list_defining_instances(attachments)
            for name in (*instance.naming.of_balancer, *attachments[instance].aliases)
        }
        held = tuple(ports[key] for key in sorted(ports)) if network == public else ()
        yield Balancer(service, tuple(sorted(names)), held, _choose_targets(attachments), network)


def _list_defining_instances(replicas: Iterable[LayoutInstance]) -> list[LayoutInstance]:
    """Return the instances that decide the names and ports of a load balancer."""
    balanced = [instance for instance in replicas if instance.naming.balanced]
    return [instance for instance in balanced if instance.current and not instance.leaving] or balanced


def _choose_targets(replicas: Iterable[LayoutInstance]) -> tuple[str, ...]:
    """Return the current instances that are ready. Without any, the next best are better than a refusal."""
    ranks = {
        instance.id: (not instance.ready, instance.leaving, not instance.current)
        for instance in replicas
        if instance.running
    }
    best = min(ranks.values(), default=None)
    return tuple(key for key, rank in ranks.items() if rank == best)
