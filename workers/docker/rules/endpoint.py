"""The place of a container in its deployment's networks: its address, its names and its public ports."""

from collections.abc import Iterable
from dataclasses import dataclass

from deployments.rules.ports import PortBinding
from workers.docker.rules.documents import EndpointSettings
from workers.executors.base import LABEL
from workers.executors.order import ExecutionRequest

# The label with the `InstanceNames.key` of a container whose address the node has chosen.
KEY = f"{LABEL}.names"
# The label with the address of the router that a container has as its first name server.
RESOLVER = f"{LABEL}.resolver"
HOSTNAME_MAX = 63


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The `names` that a container has from its start. Without an `address`, the engine chooses one.

    `network` is the engine's name. The endpoint in a container's first network holds those in its `others`.
    Beside a router it has name `servers`, of which the router is the first.
    """

    names: tuple[str, ...]
    address: str = ""
    key: str = ""
    publishes: bool = True
    notes: tuple[str, ...] = ()
    network: str = ""
    others: tuple[Endpoint, ...] = ()
    servers: tuple[str, ...] = ()

    @property
    def labels(self) -> dict[str, str]:
        """The labels by which the node finds the endpoint again."""
        key_label = next(({KEY: endpoint.key} for endpoint in (self, *self.others) if endpoint.address), {})
        return key_label | ({RESOLVER: self.servers[0]} if self.servers else {})

    @property
    def document(self) -> EndpointSettings:
        """The engine's document of it."""
        fixed: EndpointSettings = {"IPAMConfig": {"IPv4Address": self.address}} if self.address else {}
        return {"Aliases": expand_dns_aliases(self.names), **fixed}


def list_dns_names(request: ExecutionRequest) -> tuple[str, ...]:
    """Return all names by which others may look for an execution."""
    return (request.dns_name, *map(str, request.workload.network_aliases))


def expand_dns_aliases(names: Iterable[str]) -> list[str]:
    """Return each name with and without the search domain, which a lookup may add."""
    plain = dict.fromkeys(name.removesuffix(".internal") for name in names if name)
    return [alias for name in plain for alias in (name, f"{name}.internal")]


def choose_hostname(request: ExecutionRequest, endpoint: Endpoint) -> str:
    """Return the container's hostname. The engine resolves it, too, so it is none of the names that are withheld."""
    name = str(request.workload.hostname or request.dns_name.split(".")[0])[:HOSTNAME_MAX]
    withheld = name in expand_dns_aliases(list_dns_names(request)) and any(
        name not in expand_dns_aliases(network_endpoint.names)
        for network_endpoint in (endpoint, *endpoint.others)
    )
    return f"{name[: HOSTNAME_MAX - 7]}-{request.execution_id[:6]}" if withheld else name


def build_port_bindings(ports: Iterable[PortBinding], bind_address: str) -> dict[str, list[dict[str, str]]]:
    """Return the engine's document of public ports."""
    by_port: dict[str, list[dict[str, str]]] = {}
    for port in ports:
        entry = {"HostIp": port.address or bind_address, "HostPort": str(port.public)}
        by_port.setdefault(f"{port.private}/{port.protocol}", []).append(entry)
    return by_port
