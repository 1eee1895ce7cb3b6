"""Worker nodes that only answer their orders. The site cannot tell them from machines on which all ends at once."""

import time
from collections import defaultdict
from uuid import UUID

from django.utils import timezone

from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Identity
from deployments.allocations.rules.assignments import (
    EndedReport,
    ExecutionEnd,
    StartedReport,
)
from deployments.allocations.services.reports import store_instance_reports
from deployments.models import Allocation
from deployments.rules.failures import Cause
from deployments.services.stop import ADVANCE_TASK
from node.broker import create_redis_client
from node.models import Node, Onboarding
from node.wake import enqueue_now, format_node_queue

GIB = 1 << 30
BEAT_S = 3.0
DONE = ExecutionEnd(Cause.COMPLETED, "exit code 0", 0)


class Fleet:
    """So many nodes of the site, each with 8 cores."""

    def __init__(self, count: int) -> None:
        self._nodes = [_node(number) for number in range(count)]
        self._beaten_at = 0.0
        self._beat()

    def answer(self) -> bool:
        """Start and end all due tasks. Return False if there are none.

        Real nodes have processors of their own. These share the site's, so they store their reports together. Each
        still sends its own message to the engine.
        """
        self._beat()
        pending = Allocation.objects.filter(status=Allocation.Status.PENDING).exclude(execution_id="")
        if not (due := list(pending.order_by().values_list("pk", "deployment", "node"))):
            return False
        now = timezone.now()
        store_instance_reports(
            [StartedReport(key=key, deployment_id=task, attempt=1, at=now) for key, task, _ in due]
        )
        store_instance_reports(
            [EndedReport(key=key, deployment_id=task, attempt=1, ending=DONE) for key, task, _ in due]
        )
        tasks_by_node = defaultdict[UUID, list[str]](list)
        for _, task, node_id in due:
            tasks_by_node[node_id].append(task)
        for tasks in tasks_by_node.values():
            enqueue_now(ADVANCE_TASK, *tasks, queue="orchestrator")
        return True

    def _beat(self) -> None:
        if time.monotonic() - self._beaten_at > BEAT_S:
            self._beaten_at = time.monotonic()
            Node.objects.filter(pk__in=self._nodes).update(last_seen_at=timezone.now(), lost_at=None)
            create_redis_client(5.0).delete(
                *map(format_node_queue, self._nodes)
            )  # their workers would have taken the messages


def _node(number: int) -> UUID:
    key, name = PrivateKey.generate().public, f"simulated-{number}"
    node = Node.objects.create(
        identity=Identity.objects.create(did=encode_did_key(key), kind=Identity.Kind.NODE, name=name),
        name=name,
        peer_id=key.peer_id(),
        cid=key.cid(),
        public_key=key.marshal(),
        executors={"docker": {"available": True, "detail": "", "hint": ""}},
    )
    Onboarding.objects.create(node=node, cpu_centicores=800, ram_bytes=32 * GIB, disk_bytes=500 * GIB)
    return node.pk
