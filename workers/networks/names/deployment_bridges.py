"""Makes and removes the networks that an ensemble names, beside the usual one of its deployment.

They are never passed on. Their labels say whose they are, so nothing about them is stored.
"""

import time
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Network

from docker.errors import APIError
from docker.types import IPAMPool

from deployments.ensemble.workload.networks import Network
from workers.docker.engine import Engine, describe_api_error
from workers.docker.rules import documents
from workers.executors.base import LABEL, Cause, ExecutorError
from workers.networks.bridges import NETWORK, RANGE, SUBNET_TAKEN, NetworkPool, format_network_name
from workers.networks.names import subnets
from workers.networks.names.duplicate_networks import deduplicate_network
from workers.networks.names.subnets import list_network_subnets

# The network of a deployment that has just been replaced goes within this time.
LEAVING_S, POLL_S = 20.0, 0.25
EngineNetwork = documents.Network


@dataclass(frozen=True, slots=True)
class Bridge:
    """A network of a deployment with its `name` in the engine. The usual one has no `key`."""

    deployment_id: str
    key: str
    name: str

    @property
    def pool_name(self) -> str:
        """The name under which the node keeps its addresses."""
        return f"{self.deployment_id}.{self.key}" if self.key else self.deployment_id


class Bridges:
    """All networks of the deployments on one node. `networks` keeps the usual ones."""

    def __init__(self, engine: Engine, networks: NetworkPool, node_did: str) -> None:
        self._engine = engine
        self._networks = networks
        self._node_did = node_did

    def get_bridge(self, deployment_id: str, key: str) -> Bridge:
        """Return a network of the deployment, whether it exists or not."""
        if not key:
            return Bridge(deployment_id, "", self._networks.name(deployment_id))
        # The engine finds a network by any part of its name, so the usual one's name must not be a part of this.
        common = format_network_name(self._node_did, f"{deployment_id} separate")
        # The engine leads the default route through the network whose name comes first, as in Compose.
        return Bridge(deployment_id, key, f"{common}-{key}")

    def list_bridges(self, deployment_id: str) -> list[Bridge]:
        """Return the deployment's usual network, which may not exist, and the others that do."""
        label_filters = [f"{LABEL}.node={self._node_did}", f"{LABEL}.deployment={deployment_id}", NETWORK]
        keys = {
            engine_network["Labels"][NETWORK]
            for engine_network in self._engine.client().networks(filters={"label": label_filters})
        }
        return [self.get_bridge(deployment_id, key) for key in ("", *sorted(keys))]

    def ensure(
        self, deployment_id: str, network: Network, *, guest: bool, planned: IPv4Network | None = None
    ) -> Bridge:
        """Return a network of the deployment, which is made if need be. ExecutorError if its subnet is refused.

        A new one without a subnet of the ensemble's choice gets the `planned` one, if that is free.
        """
        if not network.key:
            return Bridge(deployment_id, "", self._networks.ensure(deployment_id, planned))
        bridge = self.get_bridge(deployment_id, network.key)
        with self._engine.translate_errors(f"making the network {network.name}"):
            if not deduplicate_network(self._engine.client(), bridge.name):
                self._make(bridge, network, planned, guest=guest)
        return bridge

    def admit(self, deployment_id: str, networks: Iterable[Network], *, guest: bool) -> None:
        """Raise ExecutorError if one of the networks is certain to be refused. Nothing is made.

        Another deployment of this node may still give its subnet up, because the new one may replace it.
        """
        with self._engine.translate_errors("looking at the engine's networks"):
            for network in (declared for declared in networks if declared.subnet):
                for other in self._list_overlapping(
                    self.get_bridge(deployment_id, network.key), network, guest=guest
                ):
                    owning_deployment = self._find_deployment(other)
                    if not owning_deployment or (
                        owning_deployment == deployment_id and self._has_containers(other)
                    ):
                        raise self._build_overlap_error(deployment_id, network, other, guest=guest)

    def prune_unused(self, deployment_id: str, wanted: Collection[str]) -> list[Bridge]:
        """Remove the empty networks of earlier versions, whose keys are not `wanted`. Return those that stay."""
        bridges = self.list_bridges(deployment_id)
        for bridge in bridges[1:]:
            if bridge.key not in wanted and self._networks.is_empty(bridge.name):
                with suppress(ExecutorError):  # a container has come meanwhile
                    self._networks.discard(bridge.name)
                    bridges.remove(bridge)
        return bridges

    def remove(self, deployment_id: str) -> None:
        """Remove all networks of the deployment. ExecutorError while executions use one."""
        with self._engine.translate_errors("removing the deployment's networks"):
            for bridge in self.list_bridges(deployment_id)[1:]:
                self._networks.discard(bridge.name)
        self._networks.remove(deployment_id)

    def _make(self, bridge: Bridge, network: Network, planned: IPv4Network | None, *, guest: bool) -> None:
        labels = {f"{LABEL}.deployment": bridge.deployment_id, NETWORK: bridge.key}
        if not network.subnet:
            self._networks.add(bridge.name, labels, internal=network.internal, planned=planned)
            return
        self._free_subnet(bridge, network, guest=guest)
        labels[RANGE] = network.ip_range or network.subnet
        pool = IPAMPool(network.subnet, network.ip_range or None, network.gateway_address)
        try:
            self._networks.add(bridge.name, labels, internal=network.internal, pool=pool)
        except APIError as error:
            if not any(mark in describe_api_error(error) for mark in SUBNET_TAKEN):
                raise
            raise _build_subnet_error(network, "another network on this machine has just taken it") from error

    def _free_subnet(self, bridge: Bridge, network: Network, *, guest: bool) -> None:
        """Remove the deployment's own empty networks in the subnet, and wait for those that another is giving up."""
        until = time.monotonic() + LEAVING_S
        while others := self._list_overlapping(bridge, network, guest=guest):
            for other in others:
                owning_deployment = self._find_deployment(other)
                if not owning_deployment or self._has_containers(other) or time.monotonic() > until:
                    raise self._build_overlap_error(bridge.deployment_id, network, other, guest=guest)
                if owning_deployment == bridge.deployment_id:
                    self._networks.discard(other["Name"])
                else:
                    time.sleep(POLL_S)

    def _list_overlapping(self, bridge: Bridge, network: Network, *, guest: bool) -> list[EngineNetwork]:
        """Return the engine's other networks in the subnet. ExecutorError if the machine cannot do without that."""
        subnet = IPv4Network(network.subnet)
        if guest and (reason := subnets.describe_guest_subnet_problem(subnet)):
            raise _build_subnet_error(network, reason)
        engine_networks = self._engine.client().networks()
        if any(engine_network["Name"] == bridge.name for engine_network in engine_networks):
            return []
        with self._networks.block_creation():
            needed = subnets.list_host_networks() if self._engine.is_local else ()
        # The second list has a bridge that came while the routes were read, the first one a bridge that went.
        engine_networks, before = self._engine.client().networks(), engine_networks
        if route := subnets.find_route_conflict(
            subnet,
            needed,
            (
                part
                for engine_network in (*before, *engine_networks)
                for part in list_network_subnets(engine_network)
            ),
        ):
            what = "addresses that this machine uses" if guest else f"{route}, which this machine uses"
            raise _build_subnet_error(network, f"it overlaps {what}")
        others = (
            engine_network
            for engine_network in engine_networks
            if engine_network["Name"] != bridge.name
            and any(map(subnet.overlaps, list_network_subnets(engine_network)))
        )
        return [
            engine_network
            for engine_network in others
            if not self._networks.remove_if_spare(engine_network["Name"])
        ]

    def _find_deployment(self, engine_network: EngineNetwork) -> str:
        """Return the deployment of a network that an ensemble on this node has named; "" for any other network."""
        labels = engine_network.get("Labels") or {}
        own = labels.get(f"{LABEL}.node") == self._node_did and NETWORK in labels
        return str(labels[f"{LABEL}.deployment"]) if own else ""

    def _has_containers(self, engine_network: EngineNetwork) -> bool:
        return bool(self._engine.client().containers(filters={"network": engine_network["Name"]}))

    def _build_overlap_error(
        self, deployment_id: str, network: Network, other: EngineNetwork, *, guest: bool
    ) -> ExecutorError:
        usual = other["Name"] == self._networks.name(deployment_id)
        if usual or self._find_deployment(other) == deployment_id:
            reason = "it overlaps a network in which the deployment runs now"
            return _build_subnet_error(
                network, reason, "stop the deployment for this change, or choose another subnet"
            )
        ranges = ", ".join(map(str, list_network_subnets(other)))
        what = "another network" if guest else f"{ranges} of the network {other['Name']}"
        return _build_subnet_error(network, f"it overlaps {what} on this machine")


def _build_subnet_error(
    network: Network, reason: str, hint: str = "choose another subnet, or leave the choice to the machine"
) -> ExecutorError:
    detail = f"the network {network.name} cannot have the subnet {network.subnet}: {reason}; {hint}"
    return ExecutorError(Cause.START_FAILED, detail)
