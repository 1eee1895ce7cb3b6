"""Reads the states of a node's cards, and stores their faults."""

from collections.abc import Iterable

from django.db import transaction
from django.utils import timezone

from capabilities.rules.product import DMS
from capabilities.rules.statements import Statement
from node.machines.rules.gpu_arithmetic import sort_gpus
from node.machines.rules.gpu_state import GpuState, find_gpu_states, make_gpu_key
from node.machines.rules.gpus import Gpu
from node.machines.rules.hardware import GpuUse, HardwareFacts
from node.machines.services.balance import load_ledger_account
from node.machines.services.hardware import record_node_event
from node.machines.services.ledger import find_onboarding, lock_ledger
from node.machines.signals import capacity_freed
from node.models import Node, Onboarding
from node.notices.rules import Kind
from node.notices.services import mark_cause_resolved, notify_operators
from node.selectors import read_row_resources
from node.statements import GpuFaulty

REASON_MAX = 300


def read_gpu_states(node: Node, uses: Iterable[GpuUse]) -> list[GpuState]:
    """Return the state of each card that the machine has, and of each offered one that it has lost."""
    installed = HardwareFacts.parse(node.hardware).gpus
    offer = find_onboarding(node)
    if offer is None or not offer.gpus:
        return find_gpu_states(sort_gpus(installed), uses)
    cards = {gpu.identity: gpu for gpu in (*installed, *read_row_resources(offer, node).gpus)}
    held = load_ledger_account(node, timezone.now()).list_gpus()
    return find_gpu_states(sort_gpus(cards.values()), uses, held, offer.gpu_faults)


@transaction.atomic
def record_gpu_fault(node: Node, gpu: Gpu, reason: str) -> None:
    """Take a card out of use, and notify the operators unless it was already faulty."""
    offer = lock_ledger(node)
    key = make_gpu_key(gpu)
    reason = reason[:REASON_MAX]
    Onboarding.objects.filter(pk=offer.pk).update(gpu_faults=offer.gpu_faults | {key: reason})
    if key in offer.gpu_faults:
        return
    record_node_event(node, "hardware", GpuFaulty(gpu.label, reason))
    notify_operators(
        Kind.GPU_FAULTY,
        key=f"{node.pk}:{key}",
        title=f"{gpu.label} of {node.name} is faulty",
        text=f"It gets no work until it passes a check: {reason}. Run {DMS} doctor on that machine. "
        f"If you have replaced the card, run {DMS} machines onboard --gpus all.",
        path=f"/nodes/{node.pk}/",
    )


@transaction.atomic
def clear_gpu_fault(node: Node, key: str, event: Statement) -> None:
    """Forget the fault of a card, so that waiting work may have it. `event` is the line for the node's timeline."""
    offer = lock_ledger(node)
    if offer.gpu_faults.pop(key, None) is None:
        return
    Onboarding.objects.filter(pk=offer.pk).update(gpu_faults=offer.gpu_faults)
    record_node_event(node, "hardware", event)
    mark_cause_resolved(Kind.GPU_FAULTY, key=f"{node.pk}:{key}")
    capacity_freed.send(sender=None, node_id=node.pk)
