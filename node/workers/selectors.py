"""The state of a node: present, silent or lost, and since when."""

import os
from datetime import UTC, datetime, timedelta
from uuid import UUID

from django.conf import settings
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason
from node.models import Node
from node.workers import delay
from node.workers.rules import is_local_node, is_on_worker_node

NODE_LOST_TIMEOUT = timedelta(seconds=NUMBERS.node_lost_after_s)
LOST = "node lost"
# The states of a node whose worker has never run, has stopped, or is silent.
WITHOUT_WORKER = ("unknown", "offline", LOST)


def is_node_worker_lost(node: Node, now: datetime) -> bool:
    """Say whether the node is lost: its worker is silent and has not announced that it stops."""
    silent = (
        node.left_at is None and node.last_seen_at is not None and now - node.last_seen_at > NODE_LOST_TIMEOUT
    )
    return silent and not is_only_slow(node)


def is_only_slow(node: Node) -> bool:
    """Say whether this is the host node's machine, and its worker runs. Its silence then means that it is busy."""
    own = os.environ.get("DMS_NODE_ID") == str(node.pk) and not is_on_worker_node()
    return own and delay.is_worker_running(settings.DMS_HOME.path("run"))


def measure_periodic_delay_s() -> float:
    """Return for how many seconds periodic work has been waiting on this machine."""
    return delay.read_periodic_delay_s(settings.DMS_HOME.path("run"))


def find_listening_start() -> datetime | None:
    """Return since when this machine has been listening to others without a stall; None if it always has."""
    since = delay.find_last_stall_end(settings.DMS_HOME.path("run"))
    return None if since is None else datetime.fromtimestamp(since, UTC)


def find_silence_start(heard_at: datetime) -> datetime:
    """Return since when this machine has listened in vain for another one that it last heard at `heard_at`."""
    return max(heard_at, find_listening_start() or heard_at)


def compute_node_state(node: Node | None, now: datetime | None = None) -> str:
    """Return the word for a node's state: ready, draining, drained, not onboarded, offline, node lost, unknown.

    This reads `node.onboarding`, so a list should select it with its nodes.
    """
    if node is None or node.last_seen_at is None:
        return "unknown"
    if node.left_at is not None:
        return "offline"
    if is_node_worker_lost(node, now or timezone.now()):
        return LOST
    if node.draining_at is not None:
        return "draining" if node.drained_at is None else "drained"
    return "ready" if hasattr(node, "onboarding") else "not onboarded"


def find_absence_start(node: Node, now: datetime | None = None) -> datetime | None:
    """Return since when the node's worker is away; None while it is there."""
    if node.left_at is not None:
        return node.left_at
    return node.last_seen_at if is_node_worker_lost(node, now or timezone.now()) else None


def list_absence_reasons(node_id: UUID, now: datetime) -> tuple[Reason, ...]:
    """Return why a node accepts nothing while its worker is away; empty when the worker is there or was never seen.

    A process on the node's own machine gets no reasons: a machine that slept must not refuse itself when it wakes.
    """
    if is_local_node(node_id):
        return ()
    node = Node.objects.only("name", "last_seen_at", "left_at").filter(pk=node_id).first()
    since = find_absence_start(node, now) if node is not None else None
    if node is None or since is None:
        return ()
    word = "offline" if node.left_at is not None else "lost"
    return (
        Reason(
            "presence",
            f"the machine is {word}: its worker was last seen at {since:%Y-%m-%d %H:%M:%S} UTC",
            needed="a machine whose worker runs",
            available=f"{node.name} is {word}",
            hint=f"start the worker there: {DMS} machines worker, on the host node {DMS} up",
        ),
    )
