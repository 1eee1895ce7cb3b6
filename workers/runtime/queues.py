"""The queues that a worker consumes: those of the site, and that of its home's node."""

from __future__ import annotations

import logging
from collections.abc import Collection
from uuid import UUID

from celery import Celery
from kombu import Exchange, Queue

from capabilities.rules.refusal import Refusal
from node.wake import EXECUTOR, NETWORK_QUEUE, format_node_queue
from node.workers.rules import is_on_worker_node

logger = logging.getLogger(__name__)
OF_THE_SITE = ("orchestrator", NETWORK_QUEUE, "monitor")


def offer(app: Celery, node_id: UUID, asked: Collection[str]) -> None:
    """Set the queues from which `-Q` and `-X` choose. Raises Refusal if `-Q` has `asked` for one of another node.

    A worker node has only its own queue, because the tasks of the site need the host node's key.
    """
    own = format_node_queue(node_id)
    site = () if is_on_worker_node() else OF_THE_SITE
    known = f"the queues of this node are {', '.join([*site, EXECUTOR])}"
    for name in sorted({*asked} - {*site, own, EXECUTOR}):
        if name in OF_THE_SITE or name.startswith(f"{EXECUTOR}."):
            raise Refusal("bad_queue", f"the queue {name} belongs to another node", hint=known)
        logger.warning("the site sends no tasks to the queue %s; %s", name, known)
    queues = app.amqp.queues
    queues.deselect(list(OF_THE_SITE))
    for name in site:
        queues.select_add(queues[name])
    queues.select_add(Queue(own, Exchange(own), own, alias=EXECUTOR))


def consumed(app: Celery) -> Collection[str]:
    """Return the names of the queues that this worker consumes now."""
    return list(app.amqp.queues.consume_from)
