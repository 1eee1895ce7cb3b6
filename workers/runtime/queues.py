"""The queues that a worker consumes: those of the site, and that of its home's node."""

import logging
from collections.abc import Collection
from uuid import UUID

from celery import Celery
from kombu import Exchange, Queue

from capabilities.rules.refusal import Refusal
from node.wake import EXECUTOR, NETWORK_QUEUE, format_node_queue
from node.workers.rules import is_on_worker_node

logger = logging.getLogger(__name__)
SITE_QUEUES = ("orchestrator", NETWORK_QUEUE, "monitor")


def configure_worker_queues(app: Celery, node_id: UUID, requested: Collection[str]) -> None:
    """Set the queues from which `-Q` and `-X` choose. Raises Refusal if `-Q` has `requested` for one of another node.

    A worker node has only its own queue, because the tasks of the site need the host node's key.
    """
    own = format_node_queue(node_id)
    site = () if is_on_worker_node() else SITE_QUEUES
    hint = f"the queues of this node are {', '.join([*site, EXECUTOR])}"
    for name in sorted({*requested} - {*site, own, EXECUTOR}):
        if name in SITE_QUEUES or name.startswith(f"{EXECUTOR}."):
            raise Refusal("bad_queue", f"the queue {name} belongs to another node", hint=hint)
        logger.warning("the site sends no tasks to the queue %s; %s", name, hint)
    queues = app.amqp.queues
    queues.deselect(list(SITE_QUEUES))
    for name in site:
        queues.select_add(queues[name])
    queues.select_add(Queue(own, Exchange(own), own, alias=EXECUTOR))


def list_consumed_queues(app: Celery) -> Collection[str]:
    """Return the names of the queues that this worker consumes now."""
    return list(app.amqp.queues.consume_from)
