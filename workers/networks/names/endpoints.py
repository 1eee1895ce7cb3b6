"""Gives a new container its place in the deployment's networks, and its names when it is ready for them."""

import time
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Network
from pathlib import Path

from docker.errors import NotFound

from workers.docker.engine import Engine
from workers.docker.rules import state
from workers.docker.rules.container import KEY, Endpoint, expand_dns_aliases
from workers.docker.rules.documents import ListedContainer, Network
from workers.executors.base import LABEL, Cause, ExecutorError
from workers.networks.bridges import RANGE
from workers.networks.names.deployment_bridges import Bridge
from workers.networks.names.duplicate_networks import inspect_network_by_name
from workers.networks.names.pools import (
    AddressAssignment,
    AddressPool,
    AddressPools,
    MachineShareStore,
    SegmentShare,
)
from workers.networks.names.subnets import list_network_subnets, split_subnet

# Running load balancers have this label.
BALANCER = f"{LABEL}.front"


def get_holder_id(container: ListedContainer) -> str:
    """Return the instance or the load balancer that a container in the engine's list stands for."""
    labels = container.get("Labels") or {}
    return str(labels.get(BALANCER) or labels.get(f"{LABEL}.allocation", ""))


def _list_ipam_pools(network: Network) -> Sequence[Mapping[str, str]]:
    return (network.get("IPAM") or {}).get("Config") or ()


class Endpoints:
    """The addresses and names of one node's containers. `home` is DMS_HOME."""

    def __init__(self, engine: Engine, home: Path) -> None:
        self._engine = engine
        self.parts = MachineShareStore(home)
        self.pools = AddressPools(home / "work" / "addresses", home / "run" / "docker-addresses.lock")

    def load_pool(self, bridge: Bridge) -> AddressPool:
        """Return the addresses in a network."""
        return self._sync_pool(bridge, self._inspect_network(bridge.name))

    def _sync_pool(self, bridge: Bridge, document: Network) -> AddressPool:
        network = str(
            document.get("Id", "")
        )  # one that was made again has the same name, and other addresses
        if (pool := self.pools.read(bridge.pool_name)).network == network:
            return pool
        subnet = next(
            (
                ipam_pool["Subnet"]
                for ipam_pool in _list_ipam_pools(document)
                if "." in ipam_pool.get("IPRange", "")
            ),
            "",
        )
        addresses = (document.get("Labels") or {}).get(RANGE) or (
            subnet and split_subnet(IPv4Network(subnet))[1]
        )
        # After a restore the file is gone, and the containers are not.
        containers = (
            self._engine.client().containers(filters={"network": network})
            if document.get("Containers")
            else ()
        )
        with self.pools.edit(bridge.pool_name) as pool:
            if pool.network != network:
                pool.network, pool.range = network, addresses
                pool.entries = [
                    AddressAssignment(
                        get_holder_id(container), container["Labels"][KEY], address, container["Created"]
                    )
                    for container in containers
                    if KEY in container["Labels"]
                    and (address := state.get_addresses_by_network(container).get(bridge.name))
                ]
            return pool

    def assign_endpoint(
        self, bridge: Bridge, desired: Endpoint, *, holder: str, container: str, fixed: Sequence[str] = ()
    ) -> Endpoint:
        """Return the address of the container that is called `container`, and those names that it may have now.

        `desired` has all its names, and its address if that is fixed. `fixed` has the fixed addresses of the
        deployment.
        """
        document = self._inspect_network(bridge.name)
        self._sync_pool(bridge, document)
        ends = (document.get("Containers") or {}).values()
        used = {end["IPv4Address"].partition("/")[0] for end in ends if end["Name"] != container}
        if desired.address and desired.address in used:
            detail = (
                f"another container of the deployment has the address {desired.address}; stop that one first"
            )
            raise ExecutorError(Cause.START_FAILED, detail, transient=True)
        used.update(
            ipam_pool["Gateway"] for ipam_pool in _list_ipam_pools(document) if ipam_pool.get("Gateway")
        )
        place = self._find_share(bridge, document)
        with self.pools.edit(bridge.pool_name) as pool:
            pool.fixed = sorted(fixed) or pool.fixed
            if desired.address:
                entry: AddressAssignment | None = pool.assign_fixed_address(
                    holder, desired.key, desired.address, time.time()
                )
            else:
                entry = pool.assign_address(holder, desired.key, used, time.time(), place)
        if entry is None:
            return Endpoint(desired.names, network=bridge.name)
        return Endpoint(
            () if entry.named_at is None else desired.names, entry.address, desired.key, network=bridge.name
        )

    def find_router_address(self, bridge: Bridge) -> str:
        """Return the address of the router in a network; "" if it has none."""
        planned = self.parts.find_segment_share(bridge.deployment_id, bridge.key)
        place = planned and self._find_share(bridge, self._inspect_network(bridge.name))
        return str(place.share.router) if place else ""

    def _find_share(self, bridge: Bridge, document: Network) -> SegmentShare | None:
        """Return the machine's share of a network, unless that has not got the subnet of the plan."""
        place = self.parts.find_segment_share(bridge.deployment_id, bridge.key)
        return place if place and place.subnet in list_network_subnets(document) else None

    def name(self, bridge: Bridge, entry: AddressAssignment, container: str, names: Sequence[str]) -> None:
        """Give a running container its names.

        The engine can do so only by connecting it again. It keeps its address, so its connections survive.
        """
        client, network = self._engine.client(), bridge.name
        document = client.inspect_container(container)
        end = document["NetworkSettings"]["Networks"].get(network)
        if end is None or not set(expand_dns_aliases(names)) <= set(end.get("Aliases") or ()):
            links = [link.partition(":")[::2] for link in (end or {}).get("Links") or ()]
            if end is not None:
                client.disconnect_container_from_network(container, network)
            client.connect_container_to_network(
                container, network, ipv4_address=entry.address, aliases=expand_dns_aliases(names), links=links
            )
        with self.pools.edit(bridge.pool_name) as pool:
            if own := pool.find_by_holder(entry.holder):
                own.named_at = time.time()

    def _inspect_network(self, name: str) -> Network:
        try:
            return inspect_network_by_name(self._engine.client(), name)
        except NotFound:
            return {}  # the start of the container finds that out, too
