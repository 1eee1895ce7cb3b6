"""Onboarding, changing it and offboarding: the node's offer as a row, under the ledger's lock."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.db import IntegrityError, transaction
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from node.actors.registry import Call
from node.machine.rules.gpu_state import make_gpu_key
from node.machine.rules.hardware import HardwareFacts, Usage
from node.machine.rules.instances import public_id
from node.machine.rules.ledger import Headroom, not_onboarded
from node.machine.rules.onboarding import Limits, Offer, decide, make_default_offer, read_offer, refused
from node.machine.rules.quantities import show_bytes, show_cores
from node.machine.rules.resources import Resources, add
from node.machine.services.gpus import clear_gpu_fault
from node.machine.services.granting import IMAGES
from node.machine.services.hardware import hardware_of, node_event, usage_now
from node.machine.services.kept import kept_drop
from node.machine.services.ledger import expire, ledger, lock
from node.machine.signals import freed
from node.models import Node, Onboarding, Reservation
from node.selectors import amount_of
from node.wake import node_queue, wake

NO_LONGER_OFFERED = "a faulty GPU is no longer offered"


def limits() -> Limits:
    """Return the site's limits."""
    return Limits(
        min_centicores=NUMBERS.onboard_min_cores * 100,
        min_percent=NUMBERS.onboard_min_percent,
        max_percent=NUMBERS.onboard_max_percent,
        min_disk_bytes=NUMBERS.onboard_min_disk_bytes,
    )


def onboard(
    call: Call,
    resources: Mapping[str, Any],
    *,
    gpus: str = "",
    no_gpu: bool = False,
    provisional: bool = False,
) -> Resources:
    """Onboard a part of the machine, or change that part. Raise Refusal with every broken limit.

    `resources`, `gpus`: see `node.machine.rules.onboarding.read_offer`. The offer must cover what is promised
    already.
    """
    facts, usage = hardware_of(call.node), usage_now(call.node)

    @transaction.atomic
    def write() -> Resources:
        before = lock(call.node) if status(call.node) else None
        offer, unreadable = read_offer(resources, gpus, no_gpu, facts, find_base_offer(before, facts, usage))
        if unreadable:
            raise refused("bad_request", unreadable)
        return _write(call, offer, facts, usage, before, provisional=provisional)

    try:
        return write()
    except IntegrityError:
        # Two first onboardings at once: the second one finds the row of the first.
        return write()


def find_base_offer(current: Onboarding | None, facts: HardwareFacts, usage: Usage) -> Offer:
    """Return what an onboarding without choices would offer: the owner's earlier choices, or else the defaults."""
    if current is None or current.provisional:
        return make_default_offer(
            facts, limits(), ram_free_bytes=usage.ram_free_bytes, disk_free_bytes=usage.disk_free_bytes
        )
    amount = amount_of(current)
    # An owner whose machine had no GPU has made no choice about them.
    gpus = facts.refresh_gpus(amount.gpus) if amount.gpus or current.no_gpu else None
    return Offer(amount.cpu_centicores, amount.ram_bytes, amount.disk_bytes, gpus, current.no_gpu)


def list_gpu_notes(facts: HardwareFacts, offered: Resources) -> list[str]:
    """Return why an offer has fewer GPUs than its owner may expect."""
    notes = [facts.gpu_driver_problem] if facts.gpu_driver_problem else []
    identities = {gpu.identity for gpu in offered.gpus}
    if withheld := [gpu.label for gpu in facts.dedicated_gpus if gpu.identity not in identities]:
        notes.append(
            f"not offered: {', '.join(withheld)}; {DMS} machines onboard --gpus all offers every card"
        )
    return notes


def _write(
    call: Call,
    offer: Offer,
    facts: HardwareFacts,
    usage: Usage,
    before: Onboarding | None,
    *,
    provisional: bool,
) -> Resources:
    node = call.node
    view = ledger(node)
    held = view.allocated
    amount = decide(
        offer,
        facts,
        limits=limits(),
        disk_free_bytes=usage.disk_free_bytes + held.disk_bytes + view.stored_bytes,
        headroom=_headroom(usage, held),
        reserved=add(view.committed, held),
        before=view.onboarded,
    )
    values: dict[str, object] = {
        "cpu_centicores": amount.cpu_centicores,
        "ram_bytes": amount.ram_bytes,
        "disk_bytes": amount.disk_bytes,
        "gpus": [gpu.document() for gpu in amount.gpus],
        "no_gpu": offer.no_gpu,
        "provisional": provisional,
    }
    if before is None:
        Onboarding.objects.create(node=node, **values)
        wake(IMAGES, queue=node_queue(node.pk))  # it builds the helper images
    else:
        Onboarding.objects.filter(pk=before.pk).update(**values, updated_at=timezone.now())
        for key in before.gpu_faults.keys() - map(make_gpu_key, amount.gpus):
            clear_gpu_fault(node, key, NO_LONGER_OFFERED)
    text = (
        f"{'onboarded' if before is None else 'changed the onboarded resources to'} "
        f"{show_cores(amount.cpu_centicores)}, {show_bytes(amount.ram_bytes)} of memory, "
        f"{show_bytes(amount.disk_bytes)} of disk, {len(amount.gpus)} GPUs"
    )
    node_event(node, "onboarding", text, actor=call.invoker.did, onboarded=amount.document())
    freed.send(sender=None, node_id=node.pk)
    return amount


def offboard(call: Call) -> None:
    """Offboard the machine, and remove its kept containers. Raise Refusal while an allocation is committed or runs."""
    node = call.node
    expire(call.now)
    with transaction.atomic():
        row = lock(node)
        lines = list(Reservation.objects.filter(node=node).order_by("allocation_id"))
        if lines:
            raise Refusal(
                "work_is_running",
                f"{len(lines)} allocations hold resources of this machine: "
                + ", ".join(public_id(line.allocation_id) for line in lines[:20]),
                status=409,
                hint="shut their deployments down first",
                reasons=tuple(
                    Reason(
                        "running",
                        f"{public_id(line.allocation_id)} is {line.state}",
                        public_id(line.allocation_id),
                        hint=f"{DMS} stop {line.deployment_id}",
                    )
                    for line in lines
                ),
            )
        for key in row.gpu_faults:
            clear_gpu_fault(node, key, NO_LONGER_OFFERED)
        row.delete()
        kept_drop(node=node)
        node_event(node, "onboarding", "offboarded", actor=call.invoker.did)


def status(node: Node) -> bool:
    """Say whether the node is onboarded."""
    return Onboarding.objects.filter(node=node).exists()


def require_onboarded(node: Node) -> None:
    """Raise Refusal when the node is not onboarded."""
    if not status(node):
        raise not_onboarded()


def _headroom(usage: Usage, held: Resources) -> Headroom:
    """Return what is free on the machine now. What the node's own allocations use counts as free."""
    vram = {gpu.identity: gpu.vram_bytes for gpu in held.gpus}
    return Headroom(
        ram_bytes=usage.ram_free_bytes + held.ram_bytes,
        gpu_vram_bytes={
            use.gpu.identity: use.vram_free_bytes + vram.get(use.gpu.identity, 0)
            for use in usage.gpus
            if use.gpu.vram_bytes
        },
    )
