"""Onboarding, changing it and offboarding: the node's offer as a row, under the ledger's lock."""

from collections.abc import Mapping
from typing import Any

from django.conf import settings
from django.db import IntegrityError, transaction
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from node.actors.registry import Call
from node.firewall.selectors import get_firewall_status
from node.machines.rules.gpu_state import make_gpu_key
from node.machines.rules.hardware import HardwareFacts, MachineUsage
from node.machines.rules.instances import to_public_allocation_id
from node.machines.rules.ledger import Headroom, build_not_onboarded_refusal
from node.machines.rules.onboarding import (
    OnboardingLimits,
    OnboardingOffer,
    build_onboarding_refusal,
    make_default_offer,
    parse_onboarding_offer,
    validate_onboarding_offer,
)
from node.machines.rules.resources import Resources, add_resources
from node.machines.services.disk_usage import remove_kept_containers
from node.machines.services.gpus import clear_gpu_fault
from node.machines.services.hardware import load_hardware_facts, record_node_event, require_machine_usage
from node.machines.services.ledger import IMAGES, delete_expired_reservations, ledger, lock_ledger
from node.machines.signals import capacity_freed
from node.models import Node, Onboarding, Reservation
from node.selectors import read_row_resources
from node.statements import FaultyGpuWithdrawn, OfferWithdrawn, ResourcesOffered
from node.wake import enqueue_on_commit, format_node_queue
from node.workers.rules import is_local_node


def build_onboarding_limits() -> OnboardingLimits:
    """Return the site's limits."""
    return OnboardingLimits(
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

    `resources`, `gpus`: see `node.machines.rules.onboarding.parse_onboarding_offer`. The offer must cover what is
    promised already.
    """
    facts, usage = load_hardware_facts(call.node), require_machine_usage(call.node)

    @transaction.atomic
    def write() -> Resources:
        before = lock_ledger(call.node) if is_onboarded(call.node) else None
        offer, unreadable = parse_onboarding_offer(
            resources, gpus, no_gpu, facts, find_base_offer(before, facts, usage)
        )
        if unreadable:
            raise build_onboarding_refusal("bad_request", unreadable)
        return _save_offer(call, offer, facts, usage, before, provisional=provisional)

    try:
        return write()
    except IntegrityError:
        # Two first onboardings at once: the second one finds the row of the first.
        return write()


def find_base_offer(current: Onboarding | None, facts: HardwareFacts, usage: MachineUsage) -> OnboardingOffer:
    """Return what an onboarding without choices would offer: the owner's earlier choices, or else the defaults."""
    if current is None or current.provisional:
        return make_default_offer(
            facts,
            build_onboarding_limits(),
            ram_free_bytes=usage.ram_free_bytes,
            disk_free_bytes=usage.disk_free_bytes,
        )
    amount = read_row_resources(current)
    # An owner whose machine had no GPU has made no choice about them.
    gpus = facts.refresh_gpus(amount.gpus) if amount.gpus or current.no_gpu else None
    return OnboardingOffer(amount.cpu_centicores, amount.ram_bytes, amount.disk_bytes, gpus, current.no_gpu)


def list_firewall_notes(node: Node) -> list[str]:
    """Return what a lender must know if the machine will decline its guests."""
    status = get_firewall_status(node)
    return (
        [f"{status.said}, so {status.effect}. {status.hint}"] if status.absent and not status.waived else []
    )


def list_gpu_notes(facts: HardwareFacts, offered: Resources) -> list[str]:
    """Return why an offer has fewer GPUs than its owner may expect."""
    notes = [facts.gpu_driver_problem] if facts.gpu_driver_problem else []
    identities = {gpu.identity for gpu in offered.gpus}
    if withheld := [gpu.label for gpu in facts.dedicated_gpus if gpu.identity not in identities]:
        notes.append(
            f"not offered: {', '.join(withheld)}; {DMS} machines onboard --gpus all offers every card"
        )
    return notes


def _save_offer(
    call: Call,
    offer: OnboardingOffer,
    facts: HardwareFacts,
    usage: MachineUsage,
    before: Onboarding | None,
    *,
    provisional: bool,
) -> Resources:
    node = call.node
    view = ledger(node)
    held = view.allocated
    amount = validate_onboarding_offer(
        offer,
        facts,
        limits=build_onboarding_limits(),
        disk_free_bytes=usage.disk_free_bytes + held.disk_bytes + view.stored_bytes + view.cache_bytes,
        headroom=_compute_headroom(usage, held),
        reserved=add_resources(view.committed, held),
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
        enqueue_on_commit(IMAGES, queue=format_node_queue(node.pk))  # it builds the helper images
    else:
        Onboarding.objects.filter(pk=before.pk).update(**values, updated_at=timezone.now())
        for key in before.gpu_faults.keys() - map(make_gpu_key, amount.gpus):
            clear_gpu_fault(node, key, FaultyGpuWithdrawn())
    event = ResourcesOffered(
        cpu_centicores=amount.cpu_centicores,
        ram_bytes=amount.ram_bytes,
        disk_bytes=amount.disk_bytes,
        gpu_count=len(amount.gpus),
        is_change=before is not None,
    )
    record_node_event(node, "onboarding", event, actor=call.invoker.did, onboarded=amount.document())
    capacity_freed.send(sender=None, node_id=node.pk)
    return amount


def offboard_machine(call: Call) -> None:
    """Offboard the machine, and remove its kept containers. Raise Refusal while an allocation is committed or runs."""
    node = call.node
    delete_expired_reservations(call.now)
    with transaction.atomic():
        row = lock_ledger(node)
        lines = list(Reservation.objects.filter(node=node).order_by("allocation_id"))
        if lines:
            raise Refusal(
                "work_is_running",
                f"{len(lines)} services hold resources of this machine: "
                + ", ".join(to_public_allocation_id(line.allocation_id) for line in lines[:20]),
                status=409,
                hint="shut their deployments down first",
                reasons=tuple(
                    Reason(
                        "running",
                        f"{to_public_allocation_id(line.allocation_id)} is {line.state}",
                        to_public_allocation_id(line.allocation_id),
                        hint=f"{DMS} stop {line.deployment_id}",
                    )
                    for line in lines
                ),
            )
        for key in row.gpu_faults:
            clear_gpu_fault(node, key, FaultyGpuWithdrawn())
        row.delete()
        remove_kept_containers(node=node)
        record_node_event(node, "onboarding", OfferWithdrawn(), actor=call.invoker.did)


def is_onboarded(node: Node) -> bool:
    """Say whether the node is onboarded."""
    return Onboarding.objects.filter(node=node).exists()


def is_first_offer(node: Node) -> bool:
    """Say whether the node has no offer yet that its owner has made."""
    return not Onboarding.objects.filter(node=node, provisional=False).exists()


def needs_autostart(node: Node) -> bool:
    """Say whether the node is this machine, and systemd could start its site at boot but does not."""
    return is_local_node(node.pk) and settings.DMS_HOME.needs_autostart


def require_onboarded(node: Node) -> None:
    """Raise Refusal when the node is not onboarded."""
    if not is_onboarded(node):
        raise build_not_onboarded_refusal()


def _compute_headroom(usage: MachineUsage, held: Resources) -> Headroom:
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
