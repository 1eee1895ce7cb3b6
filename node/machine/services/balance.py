"""The sums of a node's ledger, and what ledger and machine have free for one deployment. Nothing is written here."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from capabilities.config.numbers import NUMBERS
from capabilities.rules.snapshot import read_once
from node.image.services import sum_image_bytes
from node.machine.rules.gpu_state import NO_FAULTS, find_gpu_states
from node.machine.rules.hardware import MachineUsage, UsageDocument
from node.machine.rules.ledger import (
    Headroom,
    LedgerItem,
    LedgerView,
    assign_resources,
    build_ledger_view,
    credit_kept_container_bytes,
)
from node.machine.rules.lending import CapacityLender, CapacityShare
from node.machine.rules.resources import Gpu, Resources
from node.machine.rules.succession import (
    ANYBODY,
    Claimant,
    LedgerAccount,
    LedgerEntry,
    LedgerHolder,
    compute_headroom_after_stop,
    compute_resource_excess,
)
from node.machine.services.hardware import usage_of
from node.machine.services.kept_containers import sum_kept_container_bytes
from node.models import Node, Onboarding, Reservation
from node.selectors import read_row_resources
from node.volume.services import sum_charges_by_allocation, sum_settled_volume_bytes


@dataclass(frozen=True, slots=True)
class ClaimantCapacity:
    """The free room of a node for one deployment. `apart`: the allocations that never run beside it, whose room
    and ports count as free."""

    view: LedgerView
    headroom: Headroom
    apart: frozenset[str] = frozenset()


def has_expired(line: Reservation, now: datetime) -> bool:
    """Say whether a line is a commit whose time is over."""
    return (
        line.state == Reservation.State.COMMITTED and line.expires_at is not None and line.expires_at <= now
    )


def build_ledger_account(lines: Iterable[Reservation], now: datetime) -> LedgerAccount:
    """Return the account of one node's lines. An expired commit counts as free even before the sweep deletes it."""
    valid = [line for line in lines if not has_expired(line, now)]
    keys = {line.pk: line.allocation_id for line in valid}
    return LedgerAccount(
        LedgerEntry(
            line.allocation_id,
            LedgerHolder(line.owner_id, line.deployment_id),
            read_row_resources(line),
            line.state == Reservation.State.ALLOCATED,
            tuple(line.predecessors),
            frozenset(keys[pk] for pk in line.lenders if pk in keys),
        )
        for line in valid
    )


def load_ledger_account(node: Node, now: datetime) -> LedgerAccount:
    """Return the account of the node."""
    return build_ledger_account(Reservation.objects.filter(node=node), now)


def resolve_machine_usage(node: Node, usage: UsageDocument | None) -> MachineUsage | None:
    """Return the given usage of the machine, or else its last known one."""
    if usage is None:
        usage = usage_of(node)
    return MachineUsage.parse(usage) if usage else None


def compute_free_capacity(
    node: Node,
    row: Onboarding,
    account: LedgerAccount,
    usage: MachineUsage | None,
    claimant: Claimant = ANYBODY,
) -> ClaimantCapacity:
    """Return what is free for the claimant. The room of unused images counts as free, because the node deletes them
    when it needs their room."""
    outdated = account.list_outdated_entries(claimant)
    apart, lent = (
        account.list_entries(account.list_never_concurrent(claimant)),
        account.list_entries(account.list_lenders(claimant)) + outdated,
    )
    # The data that the lenders wrote to volumes is part of their lines now, and stays when these end.
    charges = sum_charges_by_allocation(node) if lent else {}
    stays = sum(min(charges.get(entry.allocation_id, 0), entry.amount.disk_bytes) for entry in lent)
    view = build_node_ledger_view(
        node, row, account.filter_concurrent(claimant), evict_unused_images=True, more_volumes_bytes=stays
    )
    # The view leaves out the claimant's predecessors. Their load must not be taken for that of the owner.
    headroom = _compute_headroom(view, usage, account.list_gpus(), row.gpu_faults)
    headroom = compute_headroom_after_stop(headroom, lent, claimant.predecessors.in_use)
    return ClaimantCapacity(view, headroom, frozenset(entry.allocation_id for entry in apart + outdated))


def compute_capacity_shares(
    node: Node,
    row: Onboarding,
    account: LedgerAccount,
    usage: MachineUsage | None,
    claimant: Claimant,
    items: Sequence[LedgerItem],
) -> tuple[dict[str, CapacityShare], LedgerView]:
    """Return the share of each item, and the ledger without them. Raise ShortageError if one does not fit."""
    outdated, before = account.list_lendable_keys(claimant), claimant.predecessors

    def free_without(keys: frozenset[str]) -> tuple[LedgerView, Headroom]:
        free = compute_free_capacity(
            node, row, account, usage, Claimant(claimant.holder, replace(before, outdated=keys))
        )
        if not free.view.kept_containers.disk_bytes:
            return free.view, free.headroom
        own_bytes = sum_kept_container_bytes(node, allocation_id__in=[item.allocation_id for item in items])
        return credit_kept_container_bytes(free.view, free.headroom, own_bytes)

    view, headroom = free_without(outdated)
    shares = {
        key: CapacityShare(amount, outdated)
        for key, amount in assign_resources(view, items, headroom).items()
    }
    if outdated:
        view, headroom = free_without(frozenset())
        lending = CapacityLender(
            view, headroom, account.entries[claimant.holder], before.in_use, sum_charges_by_allocation(node)
        )
        shares = lending.distribute_capacity(items, outdated) or shares
    return shares, view


def build_node_ledger_view(
    node: Node,
    row: Onboarding,
    account: LedgerAccount,
    *,
    evict_unused_images: bool = False,
    more_volumes_bytes: int = 0,
) -> LedgerView:
    """Return the node's ledger. Of a successor, only what exceeds the room of its lenders counts as committed."""
    (busy, unused), in_volumes, in_containers = _load_stored_bytes(node)
    spare = unused if evict_unused_images else 0
    allocated = account.sum_allocated()
    view = build_ledger_view(
        read_row_resources(row, node),
        [compute_resource_excess(account.compute_peak_held(), allocated)],
        [allocated],
        volumes_bytes=in_volumes + more_volumes_bytes,
        images_bytes=busy + unused - spare,
        kept_bytes=in_containers,
    )
    return replace(
        view, spare_bytes=spare, over_ram_bytes=row.over_ram_bytes, hardware=Resources.parse(node.hardware)
    )


@read_once
def _load_stored_bytes(node: Node) -> tuple[tuple[int, int], int, int]:
    return sum_image_bytes(node), sum_settled_volume_bytes(node), sum_kept_container_bytes(node)


def estimate_external_usage(view: LedgerView, usage: MachineUsage) -> Resources:
    """Return what other programs use at least: the usage of the machine, less everything that is allocated."""
    used = usage.used()
    stored = view.stored_bytes + view.spare_bytes
    return Resources(
        max(0, used.cpu_centicores - view.allocated.cpu_centicores),
        max(0, used.ram_bytes - view.allocated.ram_bytes - view.over_ram_bytes),
        max(0, used.disk_bytes - view.allocated.disk_bytes - stored),
    )


def _compute_headroom(
    view: LedgerView,
    usage: MachineUsage | None,
    held: Iterable[Gpu] = (),
    faults: Mapping[str, str] = NO_FAULTS,
) -> Headroom:
    """Return what the machine has free, less the commits that are not in use yet and the disk space that the site
    needs itself."""
    states = tuple(find_gpu_states(view.onboarded.gpus, usage.gpus if usage else (), held, faults))
    if usage is None:
        return Headroom(gpu_states=states)
    promised_vram = {gpu.identity: gpu.vram_bytes for gpu in view.committed.gpus}
    disk_free = usage.disk_free_bytes + view.spare_bytes
    return Headroom(
        ram_bytes=max(0, usage.ram_free_bytes + view.over_ram_bytes - view.committed.ram_bytes),
        disk_bytes=max(0, disk_free - view.committed.disk_bytes - NUMBERS.home_min_free_bytes),
        gpu_vram_bytes={
            use.gpu.identity: max(0, use.vram_free_bytes - promised_vram.get(use.gpu.identity, 0))
            for use in usage.gpus
            if use.gpu.vram_bytes
        },
        gpu_states=states,
    )
