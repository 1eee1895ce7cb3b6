"""Makes the names of a deployment lead where its layout says, and takes a leaving container out of service."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from capabilities.rules.numbers import NUMBERS
from deployments.allocation.rules.names import Layout
from deployments.allocation.rules.readiness import open_ports
from deployments.ensemble.model import HOST_NETWORK
from workers.executors.base import LABEL, ExecutionRequest, ExecutorError
from workers.executors.docker.engine import Engine
from workers.executors.docker.names.book import Page
from workers.executors.docker.names.fronts import Fronts
from workers.executors.docker.names.seats import FRONT, Listed, Seats, holder_of
from workers.executors.docker.names.tool import Step, Tool
from workers.executors.docker.network import Networks
from workers.executors.docker.rules import state
from workers.executors.docker.rules.container import container_name
from workers.executors.docker.rules.seat import KEY, Seat, names_in
from workers.executors.docker.terminal import is_in

SOCKETS: Final = ("tcp", "tcp6", "udp", "udp6")


class Keeper:
    """The names and fronts of one node. Its callers take turns for each deployment."""

    def __init__(
        self, engine: Engine, networks: Networks, node_did: str, home: Path, *, bind_address: str
    ) -> None:
        self._engine = engine
        self._networks = networks
        self._node_did = node_did
        self._seats = Seats(engine, home)
        self._tool = Tool(engine, node_did, home / "run" / "base-image.lock")
        self._fronts = Fronts(engine, self._seats, self._tool, node_did, bind_address)

    def seat(self, request: ExecutionRequest, network: str) -> Seat:
        """Return the place of an execution in the deployment's network."""
        naming, deployment_id = request.naming, request.deployment_id
        if naming is None or request.network_of:
            return Seat(names_in(request))
        if naming.fronted and self._tool.lacking(deployment_id):
            # Each copy answers to the names itself, and the first one has the ports.
            public = {port.public for port in request.ports}
            others = (
                one
                for one in self._running(deployment_id).values()
                if holder_of(one) != request.allocation_id
            )
            taken = any(port.get("PublicPort") in public for one in others for port in one["Ports"] or ())
            note = f"it has no front, because {self._tool.lacking(deployment_id)}"
            return Seat(names_in(request), publishes=not taken, notes=(note,))
        seat = self._seats.take(
            deployment_id,
            network,
            holder=request.allocation_id,
            key=naming.key,
            names=naming.names,
            container=container_name(self._node_did, request.execution_id),
        )
        return replace(seat, publishes=not naming.fronted)

    def gap(self, request: ExecutionRequest) -> str:
        """Return why this machine cannot pass the names of a running container to its successor, or ""."""
        naming, deployment_id = request.naming, request.deployment_id
        if naming is None:
            return ""
        with self._engine.errors("looking at the deployment's network"):
            running = self._running(deployment_id)
            alone = len(running) < 2
            if (naming.fronted or not alone) and self._tool.lacking(deployment_id):
                return "this machine cannot pass a name on to another container"
            page = self._seats.page(deployment_id, self._networks.name(deployment_id))
        if alone or page.range or naming.fronted:
            return ""
        return "its network has no fixed addresses until the deployment has been stopped once"

    def arrange(self, deployment_id: str, layout: Layout) -> None:
        """Make the fronts, the names and the former addresses of the names what the layout says."""
        with self._engine.errors("arranging the deployment's names"):
            faults = self._have_fronts(deployment_id, layout)
            running, network = self._running(deployment_id), self._networks.name(deployment_id)
            for front in (front for front in layout.fronts if front.id in running):
                addresses = (state.address(running[key]) for key in front.targets if key in running)
                self._fronts.point(running[front.id]["Id"], sorted(filter(None, addresses)))
            page = self._seats.page(deployment_id, network) if running else Page()
            names = {**layout.names, **{front.id: front.names for front in layout.fronts}}
            for entry in page.entries:
                if entry.named_at is None and entry.holder in names and entry.holder in running:
                    container = running[entry.holder]["Id"]
                    self._seats.name(deployment_id, network, entry, container, names[entry.holder])
            with self._seats.book.changing(deployment_id) as page:
                started = ((one["Labels"].get(KEY, ""), one["Created"]) for one in running.values())
                page.prune({*layout.live, *running}, started, time.time())
            for key in {entry.key for entry in page.entries}:
                self._inherit(deployment_id, page, key, running)
        if faults:
            raise faults[0]

    def _have_fronts(self, deployment_id: str, layout: Layout) -> list[ExecutorError]:
        """Have the fronts of the layout and no others. Return the faults of those that do not start."""
        missing, faults = {front.id: front for front in layout.fronts}, []
        for one in (one for one in self._listed(deployment_id) if FRONT in one["Labels"]):
            if self._fronts.fits(one, missing.get(holder_of(one))):
                del missing[holder_of(one)]
            else:
                self._fronts.remove(one["Id"])
        for front in missing.values() if missing and not self._tool.lacking(deployment_id) else ():
            try:
                self._fronts.create(deployment_id, self._networks.ensure(deployment_id), front)
            except ExecutorError as fault:
                faults.append(fault)
        return faults

    def _inherit(self, deployment_id: str, page: Page, key: str, running: Mapping[str, Listed]) -> None:
        """Let one container that has some names answer to their former addresses which no running one has.

        While several have the names, that stays the one which has done so before.
        """
        named = [entry for entry in page.named(key) if entry.holder in running]
        heir = next((entry for entry in named if entry.told or len(named) == 1), None)
        if heir is None or not _has_neighbours(key, running):
            return
        container = running[heir.holder]
        former = [entry.address for entry in page.named(key) if entry not in named]
        told = " ".join([*container["Names"], container["Id"], *former]) if former else ""
        if told != heir.told and not self._tool.lacking(deployment_id):
            steps = ("accept", former, heir.address), ("announce", former)
            if FRONT in container["Labels"]:
                self._tool.inside(container["Id"], steps[1])
            else:
                self._tool.beside(deployment_id, container["Id"], *steps)
            with self._seats.book.changing(deployment_id) as page:
                for entry in page.named(key):
                    entry.told = told if entry.address == heir.address else ""

    def drain(self, document: Mapping[str, Any], within_s: float, alive: Callable[[], None]) -> None:
        """Pass the new connections of an inspected container to its heir, and wait until the open ones are idle."""
        labels = document["Config"]["Labels"]
        deployment_id, holder = labels[f"{LABEL}.deployment"], labels[f"{LABEL}.allocation"]
        least_s = min(within_s, NUMBERS.allocation_drain_quiet_s)
        if self.listening(document) == frozenset():
            return
        if self._tool.lacking(deployment_id) or document["HostConfig"]["NetworkMode"] == HOST_NETWORK:
            time.sleep(least_s)
            return
        page, steps = self._seats.book.read(deployment_id), list[Step]()
        with self._engine.errors("passing its connections on"):
            running, own = self._running(deployment_id), page.of(holder)
            named = page.named(own.key) if own and own.named_at is not None else []
            heirs = [entry for entry in named if entry.holder in running and entry is not own]
            if heirs and _has_neighbours(heirs[-1].key, running):
                heir, container = heirs[-1], running[heirs[-1].holder]
                if FRONT not in container["Labels"]:
                    self._tool.beside(
                        deployment_id,
                        container["Id"],
                        ("accept", [entry.address for entry in named if entry is not heir], heir.address),
                    )
                steps.append(("relay", heir.address))
        steps.append(("drain", least_s, NUMBERS.allocation_drain_quiet_s, within_s))
        self._tool.beside(deployment_id, document["Id"], *steps, alive=alive)

    def listening(self, document: Mapping[str, Any]) -> frozenset[str] | None:
        """Return the ports at which others can reach an inspected container; None if that cannot be found out."""
        pid, deployment_id = (
            int(document["State"].get("Pid") or 0),
            document["Config"]["Labels"][f"{LABEL}.deployment"],
        )
        if self._engine.runtimes[:1] == ("runsc",):
            return None  # gVisor has a network stack of its own
        if is_in(pid, document["Id"]):
            with suppress(OSError):
                files = (Path(f"/proc/{pid}/net/{name}") for name in SOCKETS)
                return open_ports("".join(file.read_text() for file in files if file.exists()))
        if self._tool.lacking(deployment_id):
            return None
        shown = ("show", [f"/proc/net/{name}" for name in SOCKETS])
        return open_ports(self._tool.beside(deployment_id, document["Id"], shown))

    @contextmanager
    def clearing(self, deployment_id: str) -> Iterator[None]:
        """Remove the fronts of an ended deployment, and forget its addresses once the block has freed its network."""
        with self._engine.errors("removing the deployment's fronts"):
            self._have_fronts(deployment_id, Layout())
        yield
        self._seats.book.drop(deployment_id)

    def _listed(self, deployment_id: str) -> list[Listed]:
        marks = [f"{LABEL}.node={self._node_did}", f"{LABEL}.deployment={deployment_id}"]
        return list(self._engine.client().containers(all=True, filters={"label": marks}))

    def _running(self, deployment_id: str) -> dict[str, Listed]:
        found = self._listed(deployment_id)
        return {holder_of(one): one for one in found if one["State"] == "running" and holder_of(one)}


def _has_neighbours(key: str, running: Mapping[str, Listed]) -> bool:
    return any(one["Labels"].get(KEY) != key for one in running.values())
