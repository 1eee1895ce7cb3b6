"""Begins and ends the pause of lending. The preferences for bids make the nodes follow it."""

from __future__ import annotations

from django.db import transaction

from capabilities.models import Identity
from deployments.models import LendingPause
from node.machine.services.hardware import node_event
from node.machine.signals import freed
from node.models import Node
from node.pages.live import changed


def lending_pause(by: Identity, *, paused: bool) -> None:
    """Let the machines of this site take no new work from other sites, or take it again."""
    with transaction.atomic():
        if LendingPause.objects.exists() == paused:
            return
        if paused:
            LendingPause.objects.create(by=str(by)[:160])
        else:
            LendingPause.objects.all().delete()
        for node in Node.objects.all():
            node_event(node, "lending", f"{by} has {'paused' if paused else 'resumed'} lending", actor=by.did)
            changed(f"node.{node.pk}")
            if not paused:
                freed.send(sender=None, node_id=node.pk)
