"""The load balancer of a service: a container with its names and public ports, which leads to its instances.

Its process only sleeps. The kernel forwards by the rules in its network namespace, which end with the container.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from docker.errors import APIError, NotFound

from deployments.lifecycle.allocation.rules.names import Balancer
from workers.executors.base import EXECUTOR, LABEL, Cause, ExecutorError
from workers.executors.docker.engine import Engine, words
from workers.executors.docker.launch import PORT_TAKEN
from workers.executors.docker.rules.container import container_name
from workers.executors.docker.rules.documents import ListedContainer
from workers.executors.docker.rules.endpoint import Endpoint, bindings
from workers.network.names.endpoints import BALANCER, Endpoints
from workers.network.names.separate import Bridge
from workers.network.names.tool import Tool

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
        self, engine: Engine, endpoints: Endpoints, tool: Tool, node_did: str, bind_address: str
    ) -> None:
        self._engine = engine
        self._endpoints = endpoints
        self._tool = tool
        self._node_did = node_did
        self._bind_address = bind_address
        self._pointed: dict[str, tuple[str, ...]] = {}  # by container and start

    def fits(self, container: ListedContainer, balancer: Balancer | None) -> bool:
        """Say whether a container can serve as this load balancer. It cannot change its names or ports."""
        return (
            balancer is not None
            and container["State"] == "running"
            and container["Labels"][SHAPE] == self._shape(balancer)
        )

    def _shape(self, balancer: Balancer) -> str:
        return shape_of(balancer, self._bind_address)

    def create(self, bridge: Bridge, balancer: Balancer) -> None:
        """Start a load balancer that leads nowhere yet."""
        deployment_id, network = bridge.deployment_id, bridge.name
        client, name = self._engine.client(), container_name(self._node_did, f"{deployment_id} {balancer.id}")
        endpoint = self._endpoints.take(
            bridge, Endpoint(balancer.names, key=balancer.service), holder=balancer.id, container=name
        )
        published = bindings(balancer.ports, self._bind_address)
        document = self._tool.document(
            deployment_id,
            ["sleep", "2147483647"],
            NetworkMode=network,
            PortBindings=published,
            Sysctls=FORWARDING,
        )
        document["Labels"] |= {
            EXECUTOR: "front",
            BALANCER: balancer.id,
            SHAPE: self._shape(balancer),
            **endpoint.labels,
        }
        document |= {
            "StopSignal": "SIGKILL",
            "ExposedPorts": {port: {} for port in published},
            "NetworkingConfig": {"EndpointsConfig": {network: endpoint.document}},
        }
        made = self._tool.with_image(lambda: client.create_container_from_config(document, name=name)["Id"])  # type: ignore[no-untyped-call]
        try:
            client.start(made)
        except APIError as error:
            self.remove(made)
            if any(mark in words(error) for mark in PORT_TAKEN):
                detail = f"a port is already in use on this machine: {words(error)}"
                raise ExecutorError(Cause.START_FAILED, detail, transient=True) from error
            raise

    def point(self, container: str, addresses: Sequence[str]) -> None:
        """Lead new connections to these addresses."""
        wanted = (self._engine.client().inspect_container(container)["State"]["StartedAt"], *addresses)
        if self._pointed.get(container) != wanted:
            self._pointed.pop(container, None)
            self._tool.inside(container, ("balance", addresses))
            self._pointed[container] = wanted

    def remove(self, container: str) -> None:
        """Remove a load balancer. Harmless when it is gone."""
        self._pointed.pop(container, None)
        with suppress(NotFound):
            self._engine.client().remove_container(container, force=True)


def shape_of(balancer: Balancer, bind_address: str) -> str:
    """Return the label by which a running load balancer is known to fit. Another text would replace them all."""
    # The class was called `Front` in release 0.3.
    text = repr((replace(balancer, targets=()), bind_address)).replace("Balancer(", "Front(", 1)
    return hashlib.sha256(text.encode()).hexdigest()
