"""Makes a deployment's names lead to its containers and load balancers, and drains containers that leave.

A load balancer is a container with a service's names and public ports, whose process only sleeps. The kernel forwards
by the rules in its network namespace, which end with the container.
"""

import hashlib
import logging
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from docker.errors import APIError, NotFound

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules.health import parse_open_ports
from deployments.ensemble.workload.networks import Network, NetworkAttachment
from deployments.ensemble.workload.options import HOST
from deployments.networks.rules.names import Balancer, InstanceNames, NameLayout
from deployments.rules.ports import PortBinding
from workers.docker.engine import Engine, describe_api_error
from workers.docker.launch import PORT_TAKEN
from workers.docker.rules import state
from workers.docker.rules.container import (
    KEY,
    Endpoint,
    build_port_bindings,
    format_container_name,
    list_dns_names,
)
from workers.docker.rules.documents import Container, ListedContainer
from workers.docker.terminal import is_pid_in_container
from workers.executors.base import EXECUTOR, LABEL, Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.networks.bridges import NetworkPool
from workers.networks.names.deployment_bridges import Bridge, Bridges
from workers.networks.names.endpoints import BALANCER, Endpoints, get_holder_id
from workers.networks.names.pools import AddressAssignment, AddressPool
from workers.networks.names.subnets import read_name_servers
from workers.networks.names.tool import NetlinkStep, NetlinkTool, NetlinkToolError

logger = logging.getLogger(__name__)
SOCKETS: Final = ("tcp", "tcp6", "udp", "udp6")
# The engine asks at most three name servers.
FALLBACKS_MAX: Final = 2
# The key of neighbours without an endpoint here: those on other machines, or at an address of the engine's choice.
ELSEWHERE: Final = " elsewhere"
OWN_SERVERS: Final = "it has name servers of its own, so it does not find the names on other machines"

SHAPE = f"{LABEL}.shape"
# Packets leave by the link on which they came. The load balancer must not tell its clients to go there directly.
FORWARDING = {
    "net.ipv4.ip_forward": "1",
    "net.ipv4.conf.all.send_redirects": "0",
    "net.ipv4.conf.default.send_redirects": "0",
}


class Balancers:
    """The load balancers of one node. `bind_address` is the address on which their ports listen, empty for all."""

    def __init__(
        self, engine: Engine, endpoints: Endpoints, tool: NetlinkTool, node_did: str, bind_address: str
    ) -> None:
        self._engine = engine
        self._endpoints = endpoints
        self._tool = tool
        self._node_did = node_did
        self._bind_address = bind_address
        self._current_targets: dict[str, tuple[str, ...]] = {}  # by container and start

    def can_serve(self, container: ListedContainer, balancer: Balancer | None) -> bool:
        """Say whether a container can serve as this load balancer. It cannot change its names or ports."""
        return (
            balancer is not None
            and container["State"] == "running"
            and container["Labels"][SHAPE] == self._compute_shape(balancer)
        )

    def _compute_shape(self, balancer: Balancer) -> str:
        return fingerprint_balancer(balancer, self._bind_address)

    def create(self, bridge: Bridge, balancer: Balancer) -> None:
        """Start a load balancer that leads nowhere yet."""
        deployment_id, network = bridge.deployment_id, bridge.name
        client, name = (
            self._engine.client(),
            format_container_name(self._node_did, f"{deployment_id} {balancer.id}"),
        )
        endpoint = self._endpoints.assign_endpoint(
            bridge, Endpoint(balancer.names, key=balancer.service), holder=balancer.id, container=name
        )
        published = build_port_bindings(balancer.ports, self._bind_address)
        document = self._tool.build_container_document(
            deployment_id,
            ["sleep", "2147483647"],
            NetworkMode=network,
            PortBindings=published,
            Sysctls=FORWARDING,
        )
        document["Labels"] |= {
            EXECUTOR: "front",
            BALANCER: balancer.id,
            SHAPE: self._compute_shape(balancer),
            **endpoint.labels,
        }
        document |= {
            "StopSignal": "SIGKILL",
            "ExposedPorts": {port: {} for port in published},
            "NetworkingConfig": {"EndpointsConfig": {network: endpoint.document}},
        }
        container_id = self._tool.run_with_image(
            lambda: client.create_container_from_config(document, name=name)["Id"]  # type: ignore[no-untyped-call]
        )
        try:
            client.start(container_id)
        except APIError as error:
            self.remove(container_id)
            if any(mark in describe_api_error(error) for mark in PORT_TAKEN):
                detail = f"a port is already in use on this machine: {describe_api_error(error)}"
                raise ExecutorError(Cause.START_FAILED, detail, transient=True) from error
            raise

    def set_targets(self, container: str, addresses: Sequence[str]) -> None:
        """Lead new connections to these addresses."""
        wanted = (self._engine.client().inspect_container(container)["State"]["StartedAt"], *addresses)
        if self._current_targets.get(container) != wanted:
            self._current_targets.pop(container, None)
            self._tool.run_in_container(container, ("balance", addresses))
            self._current_targets[container] = wanted

    def remove(self, container: str) -> None:
        """Remove a load balancer. Harmless when it is gone."""
        self._current_targets.pop(container, None)
        with suppress(NotFound):
            self._engine.client().remove_container(container, force=True)


@dataclass(frozen=True, slots=True)
class AddressHandover:
    """The `former` addresses of some names in one network, which no running container has, and their `heir`."""

    heir: AddressAssignment
    former: list[str]


class NameManager:
    """The names and load balancers of one node. Its callers take turns for each deployment."""

    def __init__(
        self, engine: Engine, networks: NetworkPool, node_did: str, home: Path, *, bind_address: str
    ) -> None:
        self._engine = engine
        self._bridges = Bridges(engine, networks, node_did)
        self._node_did = node_did
        self._endpoints = Endpoints(engine, home)
        self._tool = NetlinkTool(engine, node_did, home / "run" / "base-image.lock")
        self._balancers = Balancers(engine, self._endpoints, self._tool, node_did, bind_address)
        self._redirected: dict[str, set[str]] = {}  # the containers of each deployment

    def admit(self, request: ExecutionRequest) -> None:
        """Raise ExecutorError if the execution is certain not to get one of its networks."""
        networks = (place.network for place in request.workload.attachments)
        self._bridges.admit(request.network_of or request.deployment_id, networks, guest=request.is_guest)

    def prepare_endpoint(self, request: ExecutionRequest) -> Endpoint:
        """Return the place of an execution in its networks, which are made if need be."""
        naming, deployment_id = None if request.network_of else request.naming, request.deployment_id
        places = request.workload.attachments
        # Chosen subnets come first, or a network with any subnet could take their addresses.
        for network in dict.fromkeys(place.network for place in request.chosen):
            with suppress(ExecutorError):  # its members hear the reason
                self._ensure_request_bridge(request, network)
        problem = self._tool.describe_unavailability(deployment_id) if naming and naming.balanced else ""
        first, *others = (
            self._assign_endpoint(request, place, None if problem else naming) for place in places
        )
        endpoint = self._add_name_servers(request, replace(first, others=tuple(others)))
        if not problem:
            return replace(endpoint, publishes=not (naming and naming.balanced))
        # Each copy answers to the names itself, and the first one has the ports.
        public = {port.public for port in request.ports}
        replicas = (
            container
            for container in self._get_running_by_holder(deployment_id).values()
            if get_holder_id(container) != request.allocation_id
        )
        taken = any(
            port.get("PublicPort") in public for container in replicas for port in container["Ports"] or ()
        )
        return replace(
            endpoint,
            publishes=not taken,
            notes=(*endpoint.notes, f"it has no load balancer, because {problem}"),
        )

    def _add_name_servers(self, request: ExecutionRequest, endpoint: Endpoint) -> Endpoint:
        """Let a container ask the router for names, if its deployment has one here."""
        deployment_id = request.network_of or request.deployment_id
        if not self._spans_machines(deployment_id):
            return endpoint
        if request.workload.dns:
            return replace(endpoint, notes=(OWN_SERVERS,))
        bridges = (
            self._bridges.get_bridge(deployment_id, attachment.network.key)
            for attachment in request.workload.attachments
        )
        router = next(filter(None, map(self._endpoints.find_router_address, bridges)), "")
        # The machine's own servers answer while the router is away, and when it has gone.
        own = (
            [str(server) for server in read_name_servers() if not server.is_loopback]
            if self._engine.is_local
            else []
        )
        return replace(endpoint, servers=(router, *own[:FALLBACKS_MAX])) if router else endpoint

    def _spans_machines(self, deployment_id: str) -> bool:
        return self._endpoints.parts.find_active(deployment_id) is not None

    def _list_neighbours(
        self, deployment_id: str, running: Mapping[str, ListedContainer]
    ) -> list[tuple[str, float]]:
        """Return the key of the names and the time of the start of all who may have resolved a name."""
        part = self._endpoints.parts.find_active(deployment_id)
        here: list[tuple[str, float]] = [
            (container["Labels"].get(KEY, ELSEWHERE), container["Created"]) for container in running.values()
        ]
        return [*here, (ELSEWHERE, part.since)] if part else here

    def _ensure_request_bridge(self, request: ExecutionRequest, network: Network) -> Bridge:
        deployment_id = request.network_of or request.deployment_id
        return self._ensure_bridge(deployment_id, network, guest=request.is_guest)

    def _ensure_bridge(self, deployment_id: str, network: Network, *, guest: bool) -> Bridge:
        place = self._endpoints.parts.find_segment_share(deployment_id, network.key)
        return self._bridges.ensure(
            deployment_id, network, guest=guest, planned=place.subnet if place else None
        )

    def _assign_endpoint(
        self, request: ExecutionRequest, place: NetworkAttachment, naming: InstanceNames | None
    ) -> Endpoint:
        """Return its place in one network. Without a `naming` it has all its names at once."""
        bridge = self._ensure_request_bridge(request, place.network)
        if naming:
            desired = Endpoint(naming.list_names(place), place.address, naming.key)
        else:
            desired = Endpoint((*list_dns_names(request), *place.aliases), place.address, network=bridge.name)
            # A router must know beforehand which addresses belong to one container.
            several = len(request.workload.attachments) > 1 and self._spans_machines(bridge.deployment_id)
            if not place.network.subnet and not several:
                return desired  # the engine has addresses of its own there
        return self._endpoints.assign_endpoint(
            bridge,
            desired,
            holder=request.allocation_id,
            container=format_container_name(self._node_did, request.execution_id),
            fixed=[
                attachment.address
                for attachment in request.chosen
                if attachment.address and attachment.network == place.network
            ],
        )

    def describe_overlap_obstacle(self, request: ExecutionRequest) -> str:
        """Return why this machine cannot pass the names of a running container to its successor, or ""."""
        naming, deployment_id = request.naming, request.deployment_id
        if naming is None:
            return ""
        with self._engine.translate_errors("looking at the deployment's network"):
            running = self._get_running_by_holder(deployment_id)
            alone = len(self._list_neighbours(deployment_id, running)) < 2
            if (naming.balanced or not alone) and self._tool.describe_unavailability(deployment_id):
                return "this machine cannot pass a name on to another container"
            pool = self._endpoints.load_pool(self._bridges.get_bridge(deployment_id, ""))
        if alone or pool.range or naming.balanced or all(place.network.key for place in naming.places):
            return ""
        return "its network has no fixed addresses until the deployment has been stopped once"

    def apply_layout(self, deployment_id: str, layout: NameLayout) -> None:
        """Make the load balancers, the names and the former addresses of the names what the layout says."""
        with self._engine.translate_errors("arranging the deployment's names"):
            errors = self._reconcile_balancers(deployment_id, layout)
            running = self._get_running_by_holder(deployment_id)
            for balancer in (balancer for balancer in layout.balancers if balancer.id in running):
                network = self._bridges.get_bridge(deployment_id, balancer.network.key).name
                targets = (
                    state.get_addresses_by_network(running[key]) for key in balancer.targets if key in running
                )
                self._balancers.set_targets(
                    running[balancer.id]["Id"],
                    sorted(
                        target_addresses[network]
                        for target_addresses in targets
                        if network in target_addresses
                    ),
                )
            part = self._endpoints.parts.find_active(deployment_id)
            bridges = self._bridges.prune_unused(
                deployment_id, {*layout.networks, *(part.places if part else ())}
            )
            neighbours = self._list_neighbours(deployment_id, running)
            pools = {bridge: self._give_names(bridge, layout, running) for bridge in bridges}
            heirs: dict[str, dict[Bridge, AddressHandover]] = {}
            for bridge, pool in pools.items():
                for handover in _list_handovers(pool, running, neighbours):
                    heirs.setdefault(handover.heir.holder, {})[bridge] = handover
            for holder, inherited in heirs.items():
                self._take_over_addresses(deployment_id, running[holder], inherited)
            for holder in layout.redirects.keys() & running.keys() if part or not layout.alone else ():
                self._redirect(deployment_id, running[holder]["Id"], layout.redirects[holder])
        if errors:
            raise errors[0]

    def _redirect(self, deployment_id: str, container: str, ports: Sequence[PortBinding]) -> None:
        """Let a container answer at its public ports, too. Each attempt of such an allocation has a new container."""
        done = self._redirected.setdefault(deployment_id, set())
        if container in done or self._tool.describe_unavailability(deployment_id):
            return
        pairs = [(port.protocol, port.public, port.private) for port in ports]
        try:
            self._tool.run_in_sidecar(deployment_id, container, ("redirect", pairs))
        except NetlinkToolError as error:  # the private ports work, so this must not hold up a take-over
            logger.warning("redirecting the public ports of %s: %s", deployment_id, error.detail)
        done.add(container)

    def _give_names(
        self, bridge: Bridge, layout: NameLayout, running: Mapping[str, ListedContainer]
    ) -> AddressPool:
        """Give the containers in a network the names that were withheld. Return the addresses that still matter."""
        names = layout.map_network_names(bridge.key)
        for entry in self._endpoints.load_pool(bridge).entries if running else ():
            if entry.named_at is None and entry.holder in names and entry.holder in running:
                self._endpoints.name(bridge, entry, running[entry.holder]["Id"], names[entry.holder])
        with self._endpoints.pools.edit(bridge.pool_name) as pool:
            started = self._list_neighbours(bridge.deployment_id, running)
            pool.prune({*layout.live, *running}, started, time.time())
        return pool

    def _reconcile_balancers(self, deployment_id: str, layout: NameLayout) -> list[ExecutorError]:
        """Have the load balancers of the layout and no others. Return the faults of those that do not start."""
        missing, errors = {balancer.id: balancer for balancer in layout.balancers}, []
        for container in (
            container for container in self._list_containers(deployment_id) if BALANCER in container["Labels"]
        ):
            if self._balancers.can_serve(container, missing.get(get_holder_id(container))):
                del missing[get_holder_id(container)]
            else:
                self._balancers.remove(container["Id"])
        for balancer in (
            missing.values() if missing and not self._tool.describe_unavailability(deployment_id) else ()
        ):
            if balancer.network.subnet and not balancer.targets:
                continue  # an instance makes that network, and tells which of its addresses are fixed
            try:
                self._balancers.create(self._ensure_balancer_bridge(deployment_id, balancer), balancer)
            except ExecutorError as error:
                errors.append(error)
        return errors

    def _ensure_balancer_bridge(self, deployment_id: str, balancer: Balancer) -> Bridge:
        if balancer.network.subnet:
            return self._bridges.get_bridge(deployment_id, balancer.network.key)
        return self._ensure_bridge(deployment_id, balancer.network, guest=True)

    def _take_over_addresses(
        self, deployment_id: str, container: ListedContainer, inherited: Mapping[Bridge, AddressHandover]
    ) -> None:
        """Let a container answer to the former addresses of its names, in all its networks at once."""
        own = {
            address: handover.heir.address for handover in inherited.values() for address in handover.former
        }
        announcement = " ".join([*container["Names"], container["Id"], *own]) if own else ""
        if all(
            handover.heir.told == announcement for handover in inherited.values()
        ) or self._tool.describe_unavailability(deployment_id):
            return
        steps = ("accept", own), ("announce", list(own))
        if BALANCER in container["Labels"]:
            self._tool.run_in_container(container["Id"], steps[1])
        else:
            self._tool.run_in_sidecar(deployment_id, container["Id"], *steps)
        for bridge, handover in inherited.items():
            with self._endpoints.pools.edit(bridge.pool_name) as pool:
                for entry in pool.list_named(handover.heir.key):
                    entry.told = announcement if entry.address == handover.heir.address else ""

    def drain(self, document: Container, within_s: float, quiet_s: float, alive: Callable[[], None]) -> None:
        """Pass the new connections of an inspected container to its heir, and wait until the open ones are idle."""
        labels = document["Config"]["Labels"]
        deployment_id, holder = labels[f"{LABEL}.deployment"], labels[f"{LABEL}.allocation"]
        min_s = min(within_s, NUMBERS.allocation_drain_quiet_s)
        if self.find_listening_ports(document) == frozenset():
            return
        if self._tool.describe_unavailability(deployment_id) or document["HostConfig"]["NetworkMode"] == HOST:
            until = time.monotonic() + min(within_s, quiet_s)  # nobody can see its connections
            while time.monotonic() < until:
                alive()
                time.sleep(min_s)
            return
        with self._engine.translate_errors("passing its connections on"):
            heirs = self._prepare_heirs(deployment_id, holder)
        steps: list[NetlinkStep] = [("relay", heirs)] if heirs else []
        steps.append(("drain", min_s, quiet_s, within_s))
        self._tool.run_in_sidecar(deployment_id, document["Id"], *steps, alive=alive)

    def _prepare_heirs(self, deployment_id: str, holder: str) -> dict[str, str]:
        """Let the heirs of a leaving instance accept its addresses. Return the heir's address for each of them."""
        running, by_heir = self._get_running_by_holder(deployment_id), dict[str, dict[str, str]]()
        for bridge in self._bridges.list_bridges(deployment_id):
            own = (pool := self._endpoints.pools.read(bridge.pool_name)).find_by_holder(holder)
            named = pool.list_named(own.key) if own and own.named_at is not None else []
            heirs = [entry for entry in named if entry.holder in running and entry is not own]
            if heirs and _has_neighbours(
                (heir := heirs[-1]).key, self._list_neighbours(deployment_id, running)
            ):
                passed = {entry.address: heir.address for entry in named if entry is not heir}
                by_heir.setdefault(heir.holder, {}).update(passed)
        for heir_id, passed in by_heir.items():
            if BALANCER not in running[heir_id]["Labels"]:
                self._tool.run_in_sidecar(deployment_id, running[heir_id]["Id"], ("accept", passed))
        return {address: target for passed in by_heir.values() for address, target in passed.items()}

    def find_listening_ports(self, document: Container) -> frozenset[str] | None:
        """Return the ports at which others can reach an inspected container; None if that cannot be found out."""
        pid, deployment_id = (
            int(document["State"].get("Pid") or 0),
            document["Config"]["Labels"][f"{LABEL}.deployment"],
        )
        if self._engine.runtimes[:1] == ("runsc",):
            return None  # gVisor has a network stack of its own
        if is_pid_in_container(pid, document["Id"]):
            with suppress(OSError):
                files = (Path(f"/proc/{pid}/net/{name}") for name in SOCKETS)
                return parse_open_ports("".join(file.read_text() for file in files if file.exists()))
        if self._tool.describe_unavailability(deployment_id):
            return None
        shown = ("show", [f"/proc/net/{name}" for name in SOCKETS])
        return parse_open_ports(self._tool.run_in_sidecar(deployment_id, document["Id"], shown))

    def clear(self, deployment_id: str) -> None:
        """Remove the load balancers and the networks of an ended deployment, and then forget its addresses."""
        with self._engine.translate_errors("removing the deployment's load balancers"):
            self._reconcile_balancers(deployment_id, NameLayout())
        self._bridges.remove(deployment_id)
        self._endpoints.pools.drop(deployment_id)
        self._redirected.pop(deployment_id, None)

    def _list_containers(self, deployment_id: str) -> list[ListedContainer]:
        label_filters = [f"{LABEL}.node={self._node_did}", f"{LABEL}.deployment={deployment_id}"]
        return list(self._engine.client().containers(all=True, filters={"label": label_filters}))

    def _get_running_by_holder(self, deployment_id: str) -> dict[str, ListedContainer]:
        containers = self._list_containers(deployment_id)
        return {
            get_holder_id(container): container
            for container in containers
            if container["State"] == "running" and get_holder_id(container)
        }


def _list_handovers(
    pool: AddressPool, running: Mapping[str, ListedContainer], neighbours: Sequence[tuple[str, float]]
) -> Iterator[AddressHandover]:
    """Yield one running container for each set of names. While several have them, the earlier heir stays it."""
    for key in sorted({entry.key for entry in pool.entries}):
        named = [entry for entry in pool.list_named(key) if entry.holder in running]
        heir = next((entry for entry in named if entry.told or len(named) == 1), None)
        if heir is not None and _has_neighbours(key, neighbours):
            yield AddressHandover(
                heir, [entry.address for entry in pool.list_named(key) if entry not in named]
            )


def _has_neighbours(key: str, neighbours: Sequence[tuple[str, float]]) -> bool:
    return any(other != key for other, _ in neighbours)


def fingerprint_balancer(balancer: Balancer, bind_address: str) -> str:
    """Return the label by which a running load balancer is known to fit.

    The hashed text is a stored format: any change to it would replace the load balancers of all running services.
    """
    ports = [
        f"PortBinding(public={port.public}, private={port.private}, "
        f"protocol={port.protocol!r}, address={port.address!r})"
        for port in balancer.ports
    ]
    listed_ports = f"{ports[0]}," if len(ports) == 1 else ", ".join(ports)
    text = (
        f"(Front(service={balancer.service!r}, names={balancer.names!r}, ports=({listed_ports}), targets=()), "
        f"{bind_address!r})"
    )
    return hashlib.sha256(text.encode()).hexdigest()
