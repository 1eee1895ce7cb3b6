"""The load balancer of a service: a container with its names and public ports, which leads to its instances.

Its process only sleeps. The kernel forwards by the rules in its network namespace, which end with the container.
"""

import hashlib
from collections.abc import Sequence
from contextlib import suppress

from docker.errors import APIError, NotFound

from deployments.networks.rules.names import Balancer
from workers.docker.engine import Engine, describe_api_error
from workers.docker.launch import PORT_TAKEN
from workers.docker.rules.container import format_container_name
from workers.docker.rules.documents import ListedContainer
from workers.docker.rules.endpoint import Endpoint, build_port_bindings
from workers.executors.base import EXECUTOR, LABEL, Cause, ExecutorError
from workers.networks.names.deployment_bridges import Bridge
from workers.networks.names.endpoints import BALANCER, Endpoints
from workers.networks.names.tool import NetlinkTool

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
