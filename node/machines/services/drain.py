"""Draining a node: it accepts nothing new, and reports when nothing runs any more."""

from datetime import datetime

from django.db import transaction

from node.machines.services.hardware import record_node_event
from node.machines.services.ledger import lock_ledger
from node.machines.signals import capacity_freed
from node.models import Node, Onboarding, Reservation
from node.pages.live import publish_live_update
from node.statements import DrainEnded, DrainFinished, DrainStarted


def mark_node_draining(
    node: Node, *, reason: str, actor: str, now: datetime, move: bool = False, until: datetime | None = None
) -> bool:
    """Start to drain the node. Return False when it was draining before; then only its terms change.

    `move`: its services shall move away. `until`: what is still there then is stopped.
    This takes the ledger's lock, so that no commit that began earlier is decided afterwards.
    """
    with transaction.atomic():
        if Onboarding.objects.filter(node=node).exists():
            lock_ledger(node)
        started = Node.objects.filter(pk=node.pk, draining_at=None).update(draining_at=now, drained_at=None)
        Node.objects.filter(pk=node.pk).update(
            drain_reason=reason, drain_moves_services=move, drain_deadline=until
        )
        if started:
            record_node_event(node, "draining", DrainStarted(reason), actor=actor, reason=reason)
        publish_live_update(f"node.{node.pk}")
    mark_drained_if_empty(node, now)
    return bool(started)


def clear_node_draining(node: Node, *, actor: str) -> bool:
    """Let the node accept work again. Return False when it was not draining."""
    with transaction.atomic():
        ended = (
            Node.objects.filter(pk=node.pk)
            .exclude(draining_at=None)
            .update(
                draining_at=None,
                drained_at=None,
                drain_reason="",
                drain_moves_services=False,
                drain_deadline=None,
            )
        )
        if ended:
            record_node_event(node, "draining", DrainEnded(), actor=actor)
            capacity_freed.send(sender=None, node_id=node.pk)
    return bool(ended)


def mark_drained_if_empty(node: Node, now: datetime) -> bool:
    """Record, once, that nothing runs any more on a draining node. Return whether this call recorded it."""
    if Reservation.objects.filter(node=node).exists():
        return False
    with transaction.atomic():
        done = (
            Node.objects.filter(pk=node.pk, drained_at=None).exclude(draining_at=None).update(drained_at=now)
        )
        if done:
            record_node_event(node, "drained", DrainFinished())
    return bool(done)
