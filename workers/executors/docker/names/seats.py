"""Gives a new container its place in the deployment's network, and its names when it is ready for them."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

from docker.errors import NotFound

from workers.executors.base import LABEL
from workers.executors.docker.engine import Engine
from workers.executors.docker.names.book import Book, Entry, Page
from workers.executors.docker.names.subnets import halves
from workers.executors.docker.rules import state
from workers.executors.docker.rules.seat import KEY, Seat, aliases

FRONT = f"{LABEL}.front"
Listed = Mapping[str, Any]


def holder_of(container: Listed) -> str:
    """Return the instance or the front that a container in the engine's list stands for."""
    labels = container.get("Labels") or {}
    return str(labels.get(FRONT) or labels.get(f"{LABEL}.allocation", ""))


class Seats:
    """The addresses and names of one node's containers. `home` is DMS_HOME."""

    def __init__(self, engine: Engine, home: Path) -> None:
        self._engine = engine
        self.book = Book(home / "work" / "addresses", home / "run" / "docker-addresses.lock")

    def page(self, deployment_id: str, network: str) -> Page:
        """Return the addresses of the deployment in the network of this name."""
        return self._page(deployment_id, self._network(network))

    def _page(self, deployment_id: str, found: Mapping[str, Any]) -> Page:
        network = str(found.get("Id", ""))  # one that was made again has the same name, and other addresses
        if (page := self.book.read(deployment_id)).network == network:
            return page
        pools = (found.get("IPAM") or {}).get("Config") or ()
        subnet = next((one["Subnet"] for one in pools if "." in one.get("IPRange", "")), "")
        # After a restore the file is gone, and the containers are not.
        there = (
            self._engine.client().containers(filters={"network": network}) if found.get("Containers") else ()
        )
        with self.book.changing(deployment_id) as page:
            if page.network != network:
                page.network, page.range = network, subnet and halves(IPv4Network(subnet))[1]
                page.entries = [
                    Entry(holder_of(one), one["Labels"][KEY], state.address(one), one["Created"])
                    for one in there
                    if KEY in one["Labels"]
                ]
            return page

    def take(
        self, deployment_id: str, network: str, *, holder: str, key: str, names: Sequence[str], container: str
    ) -> Seat:
        """Return the address of the container that is called `container`, and those `names` that it may have now."""
        found = self._network(network)
        self._page(deployment_id, found)
        ends = (found.get("Containers") or {}).values()
        used = {end["IPv4Address"].partition("/")[0] for end in ends if end["Name"] != container}
        with self.book.changing(deployment_id) as page:
            entry = page.take(holder, key, used, time.time())
        if entry is None:
            return Seat(tuple(names))
        return Seat(() if entry.named_at is None else tuple(names), entry.address, key)

    def name(
        self, deployment_id: str, network: str, entry: Entry, container: str, names: Sequence[str]
    ) -> None:
        """Give a running container its names.

        The engine can do so only by connecting it again. It keeps its address, so its connections survive.
        """
        client = self._engine.client()
        found = client.inspect_container(container)
        end = found["NetworkSettings"]["Networks"].get(network)
        if end is None or not set(aliases(names)) <= set(end.get("Aliases") or ()):
            links = [link.partition(":")[::2] for link in (end or {}).get("Links") or ()]
            if end is not None:
                client.disconnect_container_from_network(container, network)
            client.connect_container_to_network(
                container, network, ipv4_address=entry.address, aliases=aliases(names), links=links
            )
        with self.book.changing(deployment_id) as page:
            if own := page.of(entry.holder):
                own.named_at = time.time()

    def _network(self, name: str) -> Mapping[str, Any]:
        try:
            return dict(self._engine.client().inspect_network(name))
        except NotFound:
            return {}  # the start of the container finds that out, too
