"""The firewall as the executor uses it: no container of a guarded deployment starts before the table covers it."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from docker.errors import APIError

from node.firewall.rules.egress import Egress, FirewallVerification, Reach
from workers.executors.base import EXECUTOR, LABEL, Cause, ExecutorError
from workers.executors.docker.engine import Engine
from workers.executors.docker.rules.container import PASSING, host_network
from workers.executors.docker.rules.endpoint import Endpoint
from workers.executors.order import ExecutionRequest
from workers.network.bridges import Networks
from workers.network.firewall.files import Files, Order
from workers.network.firewall.proof import Prover
from workers.network.firewall.table import USUAL, Table

# The values of the label `dms.executor` of containers that run a workload's code. That of a build has no label.
WORKLOADS = (None, "docker", "vm", PASSING)


@dataclass(frozen=True, slots=True)
class Sight:
    """The findings of a look: whether another program had changed the table, and which deployments it spares."""

    tampered: bool = False
    uncovered: tuple[str, ...] = ()


class Firewall:
    """The firewall of one node, with the `networks` that it guards. `home` is DMS_HOME."""

    def __init__(self, engine: Engine, node_did: str, home: Path) -> None:
        self._engine = engine
        self._node_did = node_did
        self._files = Files(home / "work" / "firewall")
        self.networks = Networks(engine, node_did, home, guarded=self._guards)
        self._table = Table(engine, self.networks, self._files, node_did, home)
        self._prover = Prover(engine, self.networks, self._table, node_did, home)

    def _guards(self, deployment_id: str) -> bool:
        order = self._files.order(deployment_id)
        return order is not None and order.applied.guarded

    def guard(self, deployment_id: str, egress: Egress) -> None:
        """Give a deployment this egress: its networks of the future, and at once those that it has."""
        had = self._files.order(deployment_id)
        if self._order(deployment_id, egress) and had is not None:
            self.refresh()

    def _order(self, deployment_id: str, egress: Egress) -> bool:
        """Store the egress of a deployment. Return whether the table has to change."""
        had = self._files.order(deployment_id)
        may_be_older = egress.reach is Reach.INTERNET and (had is None or had.spared)
        order = Order(
            egress if egress.guarded else Egress(), may_be_older and self._runs_unguarded(deployment_id)
        )
        if order == had:
            return False
        try:
            self._files.put(deployment_id, order)
        except ExecutorError:
            if had is not None or egress.guarded:
                raise
        return order.applied != (had.applied if had else Egress())

    def _runs_unguarded(self, deployment_id: str) -> bool:
        """Say whether an execution of the deployment runs, and its usual network was not made for the firewall."""
        if self.networks.born_guarded(deployment_id):
            return False
        marks = [
            f"{LABEL}.node={self._node_did}",
            f"{LABEL}.deployment={deployment_id}",
            f"{LABEL}.allocation",
        ]
        with self._engine.errors("looking for the deployment's containers"):
            return bool(self._engine.client().containers(filters={"label": marks}))

    def admit(self, request: ExecutionRequest) -> None:
        """Take the egress of a request, before anything of it runs. ExecutorError if it cannot have that egress."""
        sealed = request.egress.reach is Reach.NOTHING
        if sealed and host_network(request):
            detail = (
                "it must have no way out, and the machine's own network has one; leave `network_mode` out"
            )
            raise ExecutorError(Cause.CONFINEMENT, detail)
        if request.egress.guarded:
            request.demand_proof()
        self.guard(request.deployment_id, request.egress)
        joined = self._files.order(request.network_of) if request.network_of else None
        if sealed and joined and joined.applied.reach is not Reach.NOTHING:
            detail = "it must have no way out, and the deployment whose network it joins has one"
            raise ExecutorError(Cause.CONFINEMENT, detail)

    def _expect(self, request: ExecutionRequest) -> str:
        """Return the deployment whose networks a request uses. That has an order, even if it has just ended."""
        deployment_id = request.network_of or request.deployment_id
        if self._files.order(deployment_id) is None:
            self._order(deployment_id, request.egress)
        return deployment_id

    def cover(self, deployment_id: str, names: Collection[str]) -> None:
        """Return when the table gives these networks of a deployment their egress. ExecutorError if it cannot."""
        egress = order.applied if (order := self._files.order(deployment_id)) else Egress()
        if not egress.guarded and not self._table.may_have(names):
            return
        try:
            with self._table.turn():
                if not self._table.holds(names, egress):
                    self._table.load()
        except ExecutorError:
            if egress.guarded:
                raise

    def endpoint(self, request: ExecutionRequest, take: Callable[[ExecutionRequest], Endpoint]) -> Endpoint:
        """Return the place that `take` gives an execution. Rules of its own load while its container is created."""

        def load_early() -> None:
            with suppress(ExecutorError):  # `cover_endpoint` tells it
                self.cover(deployment_id, _networks_of(endpoint))

        deployment_id = self._expect(request)
        endpoint = take(request)
        if request.egress.guarded and (request.egress != USUAL or endpoint.others):
            threading.Thread(target=load_early, name="firewall", daemon=True).start()
        return endpoint

    def cover_endpoint(self, request: ExecutionRequest, endpoint: Endpoint) -> None:
        """Return when a container may start at this place. ExecutorError if it may not."""
        self.cover(self._expect(request), _networks_of(endpoint))

    def network(self, request: ExecutionRequest) -> str:
        """Return the usual network of the request's own deployment, ready for a container."""
        deployment_id = self._expect(replace(request, network_of=""))
        name = self.networks.ensure(deployment_id)
        self.cover(deployment_id, [name])
        return name

    def refresh(self) -> None:
        """Make the table what the networks and their orders are now."""
        with self._table.turn():
            self._table.load()

    def stand_by(self, *, wanted: bool) -> None:
        """Have networks ready for the next deployments, with their rules, or remove them."""
        if not wanted:
            self._prover.clear()
        if self.networks.stand_by(wanted=wanted) or (not wanted and self._files.loaded()):
            self.refresh()

    def forget(self, deployment_id: str) -> None:
        """Remove the order and the rules of a deployment that has no network any more."""
        had = self._files.order(deployment_id)
        self._files.drop(deployment_id)
        if had is not None and self._files.loaded():
            with suppress(ExecutorError):  # the next look does it
                self.refresh()

    def deployments(self) -> list[str]:
        """Return the deployments that have an order."""
        return self._files.deployments()

    @property
    def in_use(self) -> bool:
        """Whether the node has a table, or needs one."""
        return self._files.loaded() is not None or any(map(self._guards, self.deployments()))

    def look(self, wanted: Callable[[], Mapping[str, Egress]]) -> Sight:
        """Give the running deployments the egress that `wanted` tells, and mend the table."""
        with self._table.turn():
            egresses, ordered = wanted(), set(self.deployments())
            older = egresses.keys() - ordered
            ordered.update(older & set(self.networks.deployments(self._node_did)) if older else ())
            for deployment_id in ordered & egresses.keys():
                with suppress(ExecutorError):  # a full disk must not keep the table from being mended
                    self._order(deployment_id, egresses[deployment_id])
            tampered = False
            if self.in_use:
                self._table.load()
                if tampered := bool(self._files.loaded()) and self._table.watchdog.saw_tampering():
                    self._table.load(anew=True)
        orders = {key: self._files.order(key) for key in sorted(egresses)}
        return Sight(tampered, tuple(key for key, order in orders.items() if order and order.spared))

    def prove(self) -> FirewallVerification:
        """Return whether the firewall holds. ExecutorError if the engine cannot tell now."""
        return self._prover.prove()

    def stop_guests(self, kill: Callable[[str], None]) -> int:
        """Kill all workloads in guarded networks, and return their number. `kill` ends an execution with a cause."""
        client, stopped = self._engine.client(), set[str]()
        with self._engine.errors("stopping the guests"):
            for name in (name for name, one in self._table.wanted().items() if one.egress.guarded):
                for container in client.containers(filters={"network": name}):
                    labels = container.get("Labels") or {}
                    if labels.get(EXECUTOR) in WORKLOADS:
                        stopped.add(container["Id"])
                        if execution_id := labels.get(f"{LABEL}.execution"):
                            kill(execution_id)
                        with suppress(APIError):  # it has ended
                            client.kill(container["Id"])
        return len(stopped)


def _networks_of(endpoint: Endpoint) -> list[str]:
    return [one.network for one in (endpoint, *endpoint.others)]
