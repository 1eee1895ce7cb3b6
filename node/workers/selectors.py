"""The state of a node: present, silent or lost, and since when."""

from __future__ import annotations

from datetime import datetime, timedelta
from uuid import UUID

from django.utils import timezone

from capabilities.rules.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason
from node.models import Node
from node.workers.rules import is_here

PATIENCE = timedelta(seconds=NUMBERS.node_lost_after_s)
LOST = "node lost"
# The states of a node whose worker has never run, has stopped, or is silent.
WITHOUT_WORKER = ("unknown", "offline", LOST)


def is_lost(node: Node, now: datetime) -> bool:
    """Say whether the node is lost: its worker is silent and has not announced that it stops."""
    return node.left_at is None and node.last_seen_at is not None and now - node.last_seen_at > PATIENCE


def node_state(node: Node | None, now: datetime | None = None) -> str:
    """Return the word for a node's state: ready, draining, drained, not onboarded, offline, node lost, unknown.

    This reads `node.onboarding`, so a list should select it with its nodes.
    """
    if node is None or node.last_seen_at is None:
        return "unknown"
    if node.left_at is not None:
        return "offline"
    if is_lost(node, now or timezone.now()):
        return LOST
    if node.draining_at is not None:
        return "draining" if node.drained_at is None else "drained"
    return "ready" if hasattr(node, "onboarding") else "not onboarded"


def away_since(node: Node, now: datetime | None = None) -> datetime | None:
    """Return since when the node's worker is away; None while it is there."""
    if node.left_at is not None:
        return node.left_at
    return node.last_seen_at if is_lost(node, now or timezone.now()) else None


def away_reasons(node_id: UUID, now: datetime) -> tuple[Reason, ...]:
    """Return why a node accepts nothing while its worker is away; empty when the worker is there or was never seen.

    A process on the node's own machine gets no reasons: a machine that slept must not refuse itself when it wakes.
    """
    if is_here(node_id):
        return ()
    node = Node.objects.only("name", "last_seen_at", "left_at").filter(pk=node_id).first()
    since = away_since(node, now) if node is not None else None
    if node is None or since is None:
        return ()
    word = "offline" if node.left_at is not None else "lost"
    return (
        Reason(
            "presence",
            f"the node is {word}: its worker was last seen at {since:%Y-%m-%d %H:%M:%S} UTC",
            needed="a node whose worker runs",
            available=f"{node.name} is {word}",
            hint=f"start the worker there: {DMS} worker, on the host node {DMS} up",
        ),
    )
