"""The firewall as the executor uses it: no container of a guarded deployment starts before the table covers it."""

import threading
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from docker.errors import APIError

from node.firewall.rules.egress import Egress, FirewallVerification, Reach
from node.machines.rules.executors import get_abilities
from workers.docker.engine import Engine
from workers.docker.rules.container import HELPER_EXECUTOR, uses_host_network
from workers.docker.rules.endpoint import Endpoint
from workers.executors.base import EXECUTOR, LABEL, Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.firewall.files import EgressPolicy, FirewallStore
from workers.firewall.table import DEFAULT_GUARDED_EGRESS, FirewallTable
from workers.firewall.verifier import FirewallVerifier
from workers.networks.bridges import NetworkPool


def _runs_workload_code(executor_label: str | None) -> bool:
    """Say whether a container with this label `dms.executor` runs a workload's code. That of a build has none."""
    if executor_label is None or executor_label == HELPER_EXECUTOR:
        return True
    return get_abilities(executor_label).is_behind_firewall


@dataclass(frozen=True, slots=True)
class FirewallFindings:
    """The findings of a look: whether another program had changed the table, and which deployments it spares."""

    tampered: bool = False
    uncovered: tuple[str, ...] = ()


class Firewall:
    """The firewall of one node, with the `networks` that it guards. `home` is DMS_HOME."""

    def __init__(self, engine: Engine, node_did: str, home: Path) -> None:
        self._engine = engine
        self._node_did = node_did
        self._files = FirewallStore(home / "work" / "firewall")
        self.networks = NetworkPool(engine, node_did, home, guarded=self._is_guarded)
        self._table = FirewallTable(engine, self.networks, self._files, node_did, home)
        self._verifier = FirewallVerifier(engine, self.networks, self._table, node_did, home)

    def _is_guarded(self, deployment_id: str) -> bool:
        policy = self._files.find_policy(deployment_id)
        return policy is not None and policy.effective_egress.guarded

    def set_egress(self, deployment_id: str, egress: Egress) -> None:
        """Give a deployment this egress: its networks of the future, and at once those that it has."""
        previous = self._files.find_policy(deployment_id)
        if self._store_policy(deployment_id, egress) and previous is not None:
            self.refresh()

    def _store_policy(self, deployment_id: str, egress: Egress) -> bool:
        """Store the egress of a deployment. Return whether the table has to change."""
        previous = self._files.find_policy(deployment_id)
        may_be_older = egress.reach is Reach.INTERNET and (previous is None or previous.spared)
        policy = EgressPolicy(
            egress if egress.guarded else Egress(), may_be_older and self._runs_unguarded(deployment_id)
        )
        if policy == previous:
            return False
        try:
            self._files.save_policy(deployment_id, policy)
        except ExecutorError:
            if previous is not None or egress.guarded:
                raise
        return policy.effective_egress != (previous.effective_egress if previous else Egress())

    def _runs_unguarded(self, deployment_id: str) -> bool:
        """Say whether an execution of the deployment runs, and its usual network was not made for the firewall."""
        if self.networks.was_created_guarded(deployment_id):
            return False
        marks = [
            f"{LABEL}.node={self._node_did}",
            f"{LABEL}.deployment={deployment_id}",
            f"{LABEL}.allocation",
        ]
        with self._engine.translate_errors("looking for the deployment's containers"):
            return bool(self._engine.client().containers(filters={"label": marks}))

    def admit(self, request: ExecutionRequest) -> None:
        """Take the egress of a request, before anything of it runs. ExecutorError if it cannot have that egress."""
        sealed = request.egress.reach is Reach.NOTHING
        if sealed and uses_host_network(request):
            detail = (
                "it must have no way out, and the machine's own network has one; leave `network_mode` out"
            )
            raise ExecutorError(Cause.CONFINEMENT, detail)
        if request.egress.guarded:
            request.demand_proof()
        self.set_egress(request.deployment_id, request.egress)
        joined = self._files.find_policy(request.network_of) if request.network_of else None
        if sealed and joined and joined.effective_egress.reach is not Reach.NOTHING:
            detail = "it must have no way out, and the deployment whose network it joins has one"
            raise ExecutorError(Cause.CONFINEMENT, detail)

    def _ensure_policy(self, request: ExecutionRequest) -> str:
        """Return the deployment whose networks a request uses. That has an order, even if it has just ended."""
        deployment_id = request.network_of or request.deployment_id
        if self._files.find_policy(deployment_id) is None:
            self._store_policy(deployment_id, request.egress)
        return deployment_id

    def ensure_rules(self, deployment_id: str, names: Collection[str]) -> None:
        """Return when the table gives these networks of a deployment their egress. ExecutorError if it cannot."""
        egress = policy.effective_egress if (policy := self._files.find_policy(deployment_id)) else Egress()
        if not egress.guarded and not self._table.may_contain(names):
            return
        try:
            with self._table.hold_lock():
                if not self._table.is_enforcing(names, egress):
                    self._table.load()
        except ExecutorError:
            if egress.guarded:
                raise

    def prepare_endpoint(
        self, request: ExecutionRequest, take: Callable[[ExecutionRequest], Endpoint]
    ) -> Endpoint:
        """Return the place that `take` gives an execution. Rules of its own load while its container is created."""

        def load_early() -> None:
            with suppress(ExecutorError):  # `ensure_endpoint_rules` tells it
                self.ensure_rules(deployment_id, _list_network_names(endpoint))

        deployment_id = self._ensure_policy(request)
        endpoint = take(request)
        if request.egress.guarded and (request.egress != DEFAULT_GUARDED_EGRESS or endpoint.others):
            threading.Thread(target=load_early, name="firewall", daemon=True).start()
        return endpoint

    def ensure_endpoint_rules(self, request: ExecutionRequest, endpoint: Endpoint) -> None:
        """Return when a container may start at this place. ExecutorError if it may not."""
        self.ensure_rules(self._ensure_policy(request), _list_network_names(endpoint))

    def prepare_network(self, request: ExecutionRequest) -> str:
        """Return the usual network of the request's own deployment, ready for a container."""
        deployment_id = self._ensure_policy(replace(request, network_of=""))
        name = self.networks.ensure(deployment_id)
        self.ensure_rules(deployment_id, [name])
        return name

    def refresh(self) -> None:
        """Make the table what the networks and their orders are now."""
        with self._table.hold_lock():
            self._table.load()

    def keep_spare_networks(self, *, wanted: bool) -> None:
        """Have networks ready for the next deployments, with their rules, or remove them."""
        if not wanted:
            self._verifier.clear()
        if self.networks.keep_spares(wanted=wanted) or (not wanted and self._files.read_table_state()):
            self.refresh()

    def forget(self, deployment_id: str) -> None:
        """Remove the order and the rules of a deployment that has no network any more."""
        previous = self._files.find_policy(deployment_id)
        self._files.delete_policy(deployment_id)
        if previous is not None and self._files.read_table_state():
            with suppress(ExecutorError):  # the next look does it
                self.refresh()

    def list_deployments(self) -> list[str]:
        """Return the deployments that have an order."""
        return self._files.list_deployments()

    @property
    def in_use(self) -> bool:
        """Whether the node has a table, or needs one."""
        return self._files.read_table_state() is not None or any(
            map(self._is_guarded, self.list_deployments())
        )

    def reconcile(self, wanted: Callable[[], Mapping[str, Egress]]) -> FirewallFindings:
        """Give the running deployments the egress that `wanted` tells, and mend the table."""
        with self._table.hold_lock():
            egresses, ordered = wanted(), set(self.list_deployments())
            older = egresses.keys() - ordered
            ordered.update(older & set(self.networks.list_deployments(self._node_did)) if older else ())
            for deployment_id in ordered & egresses.keys():
                with suppress(ExecutorError):  # a full disk must not keep the table from being mended
                    self._store_policy(deployment_id, egresses[deployment_id])
            tampered = False
            if self.in_use:
                self._table.load()
                if tampered := bool(self._files.read_table_state()) and self._table.watchdog.saw_tampering():
                    self._table.load(anew=True)
        policies = {key: self._files.find_policy(key) for key in sorted(egresses)}
        return FirewallFindings(
            tampered, tuple(key for key, policy in policies.items() if policy and policy.spared)
        )

    def verify(self) -> FirewallVerification:
        """Return whether the firewall holds. ExecutorError if the engine cannot tell now."""
        return self._verifier.verify()

    def stop_guests(self, kill: Callable[[str], None]) -> int:
        """Kill all workloads in guarded networks, and return their number. `kill` ends an execution with a cause."""
        client, stopped = self._engine.client(), set[str]()
        with self._engine.translate_errors("stopping the guests"):
            for name in (
                name
                for name, bridge in self._table.compute_desired_bridges().items()
                if bridge.egress.guarded
            ):
                for container in client.containers(filters={"network": name}):
                    labels = container.get("Labels") or {}
                    if _runs_workload_code(labels.get(EXECUTOR)):
                        stopped.add(container["Id"])
                        if execution_id := labels.get(f"{LABEL}.execution"):
                            kill(execution_id)
                        with suppress(APIError):  # it has ended
                            client.kill(container["Id"])
        return len(stopped)


def _list_network_names(endpoint: Endpoint) -> list[str]:
    return [network_endpoint.network for network_endpoint in (endpoint, *endpoint.others)]
