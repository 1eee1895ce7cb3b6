"""Reads from the engine which containers are in the networks of a deployment, and to which names they answer."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Final

from docker.errors import NotFound
from pydantic import ValidationError

from deployments.networks.rules.wire import DOMAIN, Name
from workers.docker.engine import Engine
from workers.docker.rules.container import HELPER_EXECUTOR, KEY, RESOLVER
from workers.docker.rules.documents import EndpointSettings, ListedContainer
from workers.executors.base import EXECUTOR, LABEL
from workers.networks.names.deployment_bridges import Bridge

# A container that was created holds its address already.
PRESENT: Final = ("created", "running", "paused", "restarting")
_INTERNAL: Final = re.compile(rf"(.+)\.{DOMAIN}")


@dataclass(frozen=True, slots=True)
class ConnectedContainer:
    """A container of an instance or a load balancer. Its `addresses` are by the keys of the segments.

    `stamp` changes whenever the engine gives it new links. `servers` are the name servers with which it was created.
    """

    id: str
    stamp: str
    running: bool
    labels: Mapping[str, str]
    addresses: Mapping[str, IPv4Address]
    names: tuple[Name, ...] = ()
    servers: tuple[str, ...] = ()

    @property
    def has_managed_address(self) -> bool:
        """Whether the node has chosen its addresses. Those that the engine chooses mean nothing on other machines."""
        return KEY in self.labels

    @property
    def resolver(self) -> str:
        """The address of the router that was its name server from the start, or ""."""
        return self.labels.get(RESOLVER, "")

    @property
    def uses_default_dns(self) -> bool:
        """Whether it is a running workload that has not chosen name servers of its own."""
        workload = f"{LABEL}.allocation" in self.labels and self.labels.get(EXECUTOR) != HELPER_EXECUTOR
        return self.running and workload and bool(self.resolver or not self.servers)


class ConnectedContainers:
    """The residents on one engine. Only a container with new links is inspected again."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._cache: dict[str, dict[str, ConnectedContainer]] = {}  # by deployment and stamp

    def list_containers(self, deployment_id: str, bridges: Sequence[Bridge]) -> list[ConnectedContainer]:
        """Return the containers in the bridges, also those of other deployments that have joined them."""
        filters: dict[str, object] = {"network": [bridge.name for bridge in bridges]}
        containers = self._engine.client().containers(all=True, filters=filters) if bridges else []
        cached, by_stamp = self._cache.get(deployment_id, {}), {}
        for container in containers:
            if container["State"] in PRESENT and {KEY, f"{LABEL}.allocation"} & {
                *(container["Labels"] or ())
            }:
                stamp = _compute_stamp(container, bridges)
                with suppress(NotFound):
                    by_stamp[stamp] = cached.get(stamp) or self._inspect(container["Id"], stamp, bridges)
        self._cache[deployment_id] = by_stamp
        return list(by_stamp.values())

    def forget(self, deployment_id: str) -> None:
        """Forget the containers of a deployment."""
        self._cache.pop(deployment_id, None)

    def _inspect(self, container: str, stamp: str, bridges: Sequence[Bridge]) -> ConnectedContainer:
        document = self._engine.client().inspect_container(container)
        running, addresses, names = bool(document["State"].get("Running")), {}, list[Name]()
        for bridge in bridges:
            end = _get_endpoints(document).get(bridge.name) or {}
            if text := end.get("IPAddress") or (end.get("IPAMConfig") or {}).get("IPv4Address"):
                addresses[bridge.key] = address = IPv4Address(text)
                names += _parse_names(bridge.key, end.get("Aliases") or (), address) if running else ()
        labels, servers = document["Config"]["Labels"], tuple(document["HostConfig"].get("Dns") or ())
        return ConnectedContainer(container, stamp, running, labels, addresses, tuple(names), servers)


def _get_endpoints(document: ListedContainer) -> Mapping[str, EndpointSettings]:
    return (document.get("NetworkSettings") or {}).get("Networks") or {}


def _compute_stamp(container: ListedContainer, bridges: Sequence[Bridge]) -> str:
    ends = (_get_endpoints(container).get(bridge.name) for bridge in bridges)
    # Podman has no ids of endpoints, but gives each new one another hardware address.
    links = (f"{end.get('EndpointID', '')[:12]}/{end.get('MacAddress', '')}" for end in ends if end)
    return " ".join([container["Id"][:12], container["State"], *links])


def _parse_names(key: str, aliases: Iterable[str], address: IPv4Address) -> Iterator[Name]:
    """Yield the names that the node has given. The engine adds aliases of its own, which lack the domain."""
    for match in filter(None, map(_INTERNAL.fullmatch, aliases)):
        with suppress(ValidationError):
            yield Name(segment=key, name=match[1], address=address)
