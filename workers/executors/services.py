"""Stores which executors the node can use, and which external containers are on their engines."""

import logging
import threading
from collections.abc import Mapping
from dataclasses import asdict

from django.utils import timezone

from deployments.allocations.rules.usage import compute_cpu_percent
from node.machines.services.hardware import record_external_containers, record_node_event
from node.models import ForeignContainer, Node
from node.pages.live import publish_live_update
from node.statements import ExecutorAvailable, ExecutorUnavailable
from workers.executors.base import ExecutionStats, Executor, ExecutorError, ExternalContainer
from workers.executors.registry import availability_report, get_executors

# The start of a worker and its first sweep look at the same time, and each change must be recorded only once.
_RECORDING = threading.Lock()


def record_executors(node: Node) -> None:
    """Store which executors can be used here, and why the others cannot."""
    with _RECORDING:
        node.refresh_from_db(fields=["executors", "router_engine"])
        _record(node)


def _record(node: Node) -> None:
    report = {name: asdict(state) for name, state in availability_report(node.identity.did).items()}
    for name, now in report.items():
        before = (node.executors or {}).get(name) or {}
        if not now["available"] and (before.get("available") or before.get("lost_at")):
            # New deployments wait a while from this moment on for the executor to come back.
            now["lost_at"] = before.get("lost_at") or timezone.now().isoformat()
    # An engine that is away for a moment stays the same one.
    if (docker := report.get("docker", {})).get("available") and docker["router"] != node.router_engine:
        node.router_engine = docker["router"]
        Node.objects.filter(pk=node.pk).update(router_engine=node.router_engine)
    if report != node.executors:
        Node.objects.filter(pk=node.pk).update(executors=report)
        for name, now in report.items():
            before = (node.executors or {}).get(name)
            if before is None or bool(before.get("available")) != now["available"]:
                event = (
                    ExecutorAvailable(name) if now["available"] else ExecutorUnavailable(name, now["detail"])
                )
                record_node_event(node, "executor", event, executor=name)
        node.executors = report
        publish_live_update(f"node.{node.pk}")


logger = logging.getLogger(__name__)


class ExternalContainerWatch:
    """Records the external containers of one node, and remembers the last reading of each."""

    def __init__(self, node: Node, node_executors: Mapping[str, Executor] | None = None) -> None:
        self._node = node
        self._executors = get_executors(node.identity.did) if node_executors is None else node_executors
        self._previous_stats: dict[str, ExecutionStats] = {}
        self._failing: set[str] = set()

    def poll(self) -> int:
        """Record the external containers once, and return how many there are.

        The rows of an engine that does not answer stay as they are.
        """
        count = 0
        for name, executor in self._executors.items():
            try:
                containers = executor.list_external_containers(self._node.identity.did)
            except ExecutorError as error:
                if name not in self._failing:  # log it once: many machines have no engine
                    logger.info("listing the external containers of %s: %s", name, error.detail)
                self._failing.add(name)
                continue
            self._failing.discard(name)
            rows = [self._build_row(container) for container in containers]
            if containers or ForeignContainer.objects.filter(node=self._node, executor=name).exists():
                count += record_external_containers(self._node, name, rows, timezone.now())
            if containers:
                self._previous_stats = {
                    container.container_id: container.stats for container in containers if container.stats
                }
        return count

    def _build_row(self, container: ExternalContainer) -> ForeignContainer:
        now, before = container.stats, self._previous_stats.get(container.container_id)
        percent = (
            compute_cpu_percent(now.cpu_ns, before.cpu_ns, now.read_ns - before.read_ns)
            if now and before
            else None
        )
        return ForeignContainer(
            container_id=container.container_id,
            name=container.name,
            image=container.image,
            state=container.state,
            since=container.since,
            other_node=container.other_node,
            cpu_limit_centicores=container.cpu_limit_centicores,
            ram_limit_bytes=container.ram_limit_bytes,
            cpu_percent=percent,
            ram_used_bytes=now.ram_used_bytes if now else None,
        )
