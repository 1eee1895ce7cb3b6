"""Begins and ends the pauses of lending. Bids and the engine follow them."""

from collections.abc import Iterable
from datetime import datetime, timedelta

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.lending.pauses import find_evictions, list_pauses
from deployments.models import Allocation, LendingPause
from deployments.services.stop import ADVANCE_TASK
from node.machines.services.hardware import record_node_event
from node.machines.signals import capacity_freed
from node.models import Node
from node.statements import GpuReclaimed, LendingPaused, LendingResumed
from node.wake import NETWORK_QUEUE, enqueue_on_commit

# It starts the evicted jobs again.
SWEEP_TASK = "workers.tasks.sites.sweep"


@transaction.atomic
def pause_lending(
    by: Identity,
    now: datetime,
    *,
    node: Node | None = None,
    until: datetime | None = None,
    evicts: bool = False,
) -> None:
    """Close a machine, or all of this site, to new work of guests. With `evicts`, running work leaves, too."""
    earlier = LendingPause.objects.filter(node=node, gpu="")
    if earlier.filter(until=until, evicts=evicts).exists():
        return
    # A pause of all machines takes the place of their own ones.
    (earlier if node else LendingPause.objects.filter(gpu="")).delete()
    LendingPause.objects.create(by=str(by)[:160], node=node, until=until, evicts=evicts)
    event = LendingPaused(str(by), evicts=evicts, paused_at=now, until=until)
    for machine in [node] if node else Node.objects.all():
        record_node_event(machine, "lending", event, actor=by.did)
    _wake_evicted(now)


@transaction.atomic
def resume_lending(by: Identity, now: datetime, *, node: Node | None = None) -> None:
    """End the pauses of a machine, or all. Raise Refusal if the machine would stay closed."""
    pauses = [pause for pause in list_pauses(now) if node is None or pause.covers(node.pk)]
    if node is not None and Node.objects.count() > 1 and any(pause.node_id is None for pause in pauses):
        detail = f"lending is paused for all machines, not only for {node.name}"
        raise Refusal("invalid_request", detail, hint="resume it without naming a machine")
    LendingPause.objects.filter(pk__in=[pause.pk for pause in pauses]).delete()
    for machine in Node.objects.all():
        if any(pause.covers(machine.pk) for pause in pauses):
            record_node_event(machine, "lending", LendingResumed(str(by)), actor=by.did)
            capacity_freed.send(sender=None, node_id=machine.pk)
    enqueue_on_commit(SWEEP_TASK, queue=NETWORK_QUEUE)


@transaction.atomic
def reclaim_gpus(node: Node, gpu_keys: Iterable[str], now: datetime) -> None:
    """Evict the guests of cards that their owner needs. Each call starts the quiet time anew."""
    until = now + timedelta(seconds=NUMBERS.gpu_reclaim_quiet_s)
    for key in sorted(gpu_keys):
        earlier = LendingPause.objects.filter(node=node, gpu=key)
        if not earlier.filter(until__gt=now).update(until=until):
            earlier.delete()
            LendingPause.objects.create(node=node, gpu=key, until=until, evicts=True)
            record_node_event(node, "lending", GpuReclaimed())
            _wake_evicted(now)


def _wake_evicted(now: datetime) -> None:
    instances = Allocation.objects.filter(node__in=Node.objects.all())
    if keys := {instance.deployment_id for instance, _ in find_evictions(instances, now)}:
        enqueue_on_commit(ADVANCE_TASK, *sorted(keys), queue="orchestrator")
