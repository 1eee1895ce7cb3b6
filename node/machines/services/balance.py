"""Read-only ledger totals, and the capacity that a node has free for one deployment."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from django.db.models import F, Sum, Value

from capabilities.config.numbers import NUMBERS
from capabilities.rules.snapshot import read_in_groups
from node.images.services import sum_image_bytes
from node.machines.rules.gpu_state import NO_FAULTS, find_gpu_states
from node.machines.rules.hardware import MachineUsage, UsageDocument
from node.machines.rules.ledger import (
    Headroom,
    LedgerItem,
    LedgerView,
    assign_resources,
    build_ledger_view,
    credit_kept_container_bytes,
    credit_own_result_bytes,
)
from node.machines.rules.resources import Gpu, Resources
from node.machines.rules.succession import (
    ANYBODY,
    CapacityLender,
    CapacityShare,
    Claimant,
    LedgerAccount,
    LedgerEntry,
    LedgerHolder,
    compute_headroom_after_stop,
    compute_resource_excess,
)
from node.machines.services.disk_usage import (
    OUTPUT_BYTES,
    list_counted_kept_containers,
    sum_guest_output_bytes,
    sum_kept_container_bytes,
)
from node.machines.services.hardware import usage_of
from node.models import GuestOutput, Node, Onboarding, Reservation, Volume
from node.selectors import read_row_resources
from node.volumes.services import list_caches, sum_charges_by_allocation


@dataclass(frozen=True, slots=True)
class ClaimantCapacity:
    """A node's free capacity for one deployment.

    `non_concurrent` has the allocations that never run at the same time as it. Their resources and ports count as free.
    """

    view: LedgerView
    headroom: Headroom
    non_concurrent: frozenset[str] = frozenset()


def has_expired(reservation: Reservation, now: datetime) -> bool:
    """Return whether a reservation is committed, not yet allocated, and past its expiry."""
    return (
        reservation.state == Reservation.State.COMMITTED
        and reservation.expires_at is not None
        and reservation.expires_at <= now
    )


def build_ledger_account(reservations: Iterable[Reservation], now: datetime) -> LedgerAccount:
    """Build the account of one node's reservations. Expired ones count as free even before they are deleted."""
    valid = [reservation for reservation in reservations if not has_expired(reservation, now)]
    keys = {reservation.pk: reservation.allocation_id for reservation in valid}
    return LedgerAccount(
        LedgerEntry(
            reservation.allocation_id,
            LedgerHolder(reservation.owner_id, reservation.deployment_id),
            read_row_resources(reservation),
            reservation.state == Reservation.State.ALLOCATED,
            tuple(reservation.predecessors),
            frozenset(keys[pk] for pk in reservation.lenders if pk in keys),
        )
        for reservation in valid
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
    onboarding: Onboarding,
    account: LedgerAccount,
    usage: MachineUsage | None,
    claimant: Claimant = ANYBODY,
) -> ClaimantCapacity:
    """Return the capacity free for the claimant. Unused images count as free: the node deletes them on demand."""
    outdated = account.list_outdated_entries(claimant)
    non_concurrent = account.list_entries(account.list_never_concurrent(claimant))
    lent = account.list_entries(account.list_lenders(claimant)) + outdated
    # Data that lenders wrote to volumes is covered by their reservations now, and stays on disk after they end.
    charges = sum_charges_by_allocation(node) if lent else {}
    retained_bytes = sum(min(charges.get(entry.allocation_id, 0), entry.amount.disk_bytes) for entry in lent)
    view = build_node_ledger_view(
        node,
        onboarding,
        account.filter_concurrent(claimant),
        evict_unused_images=True,
        more_volumes_bytes=retained_bytes,
    )
    # The view leaves out the claimant's predecessors. Their load must not be taken for that of the owner.
    headroom = _compute_headroom(view, usage, account.list_gpus(), onboarding.gpu_faults)
    headroom = compute_headroom_after_stop(headroom, lent, claimant.predecessors.in_use)
    if view.guest_results.disk_bytes:
        own_ids = {claimant.holder.deployment_id, *claimant.predecessors.ids}
        own_bytes = sum_guest_output_bytes(node, owner=claimant.holder.owner_id, deployment_id__in=own_ids)
        view = credit_own_result_bytes(view, own_bytes)
    return ClaimantCapacity(
        view, headroom, frozenset(entry.allocation_id for entry in non_concurrent + outdated)
    )


def compute_capacity_shares(
    node: Node,
    onboarding: Onboarding,
    account: LedgerAccount,
    usage: MachineUsage | None,
    claimant: Claimant,
    items: Sequence[LedgerItem],
) -> tuple[dict[str, CapacityShare], LedgerView]:
    """Return the share of each item, and the ledger without them. Raise ShortageError if one does not fit."""
    outdated = account.list_lendable_keys(claimant)
    predecessors = claimant.predecessors

    def compute_free_without(keys: frozenset[str]) -> tuple[LedgerView, Headroom]:
        free = compute_free_capacity(
            node, onboarding, account, usage, Claimant(claimant.holder, replace(predecessors, outdated=keys))
        )
        if not free.view.kept_containers.disk_bytes:
            return free.view, free.headroom
        own_bytes = sum_kept_container_bytes(node, allocation_id__in=[item.allocation_id for item in items])
        return credit_kept_container_bytes(free.view, free.headroom, own_bytes)

    # First check that the items fit once all outdated instances have stopped.
    view, headroom = compute_free_without(outdated)
    shares = {
        key: CapacityShare(amount, outdated)
        for key, amount in assign_resources(view, items, headroom).items()
    }
    if outdated:
        # Then try to let each item wait for only some of them, or for none.
        view, headroom = compute_free_without(frozenset())
        lending = CapacityLender(
            view,
            headroom,
            account.entries[claimant.holder],
            predecessors.in_use,
            sum_charges_by_allocation(node),
        )
        shares = lending.distribute_capacity(items, outdated) or shares
    return shares, view


def build_node_ledger_view(
    node: Node,
    onboarding: Onboarding,
    account: LedgerAccount,
    *,
    evict_unused_images: bool = False,
    more_volumes_bytes: int = 0,
) -> LedgerView:
    """Return the node's ledger totals. A successor counts only with what it needs beyond its lenders' capacity."""
    image_bytes, in_volumes, in_containers, in_outputs, in_caches = _load_stored_bytes(node)
    used_image_bytes, unused_image_bytes = image_bytes
    spare = unused_image_bytes if evict_unused_images else 0
    allocated = account.sum_allocated()
    view = build_ledger_view(
        read_row_resources(onboarding, node),
        [compute_resource_excess(account.compute_peak_held(), allocated)],
        [allocated],
        volumes_bytes=in_volumes + more_volumes_bytes,
        images_bytes=used_image_bytes + unused_image_bytes - spare,
        kept_bytes=in_containers,
        guest_results_bytes=in_outputs,
    )
    return replace(
        view,
        spare_bytes=spare,
        cache_bytes=in_caches,
        over_ram_bytes=onboarding.over_ram_bytes,
        hardware=Resources.parse(node.hardware),
    )


def _sum_stored_bytes(nodes: Sequence[Node]) -> list[tuple[tuple[int, int], int, int, int, int]]:
    """Return each node's unreserved bytes in images, volumes, kept containers, guests' outputs and unused caches."""
    volumes, *others = (
        rows.filter(node__in=nodes).order_by().values_list("node").annotate(kind=Value(kind), sum=Sum(size))
        for kind, rows, size in (
            ("volumes", Volume.objects.all(), F("settled_bytes")),
            ("containers", list_counted_kept_containers(), F("size_bytes")),
            ("outputs", GuestOutput.objects.all(), OUTPUT_BYTES),
            ("results", GuestOutput.objects.all(), F("results_bytes")),
            ("caches", list_caches().filter(charges={}), F("used_bytes")),
        )
    )
    # Every bid and many pages read this, so it is one query.
    sizes = {(node_id, kind): size for node_id, kind, size in volumes.union(*others, all=True).order_by()}
    return [
        (
            in_images,
            # Results lie in the volume of their owner's uploads, and count only once.
            max(0, (sizes.get((node.pk, "volumes")) or 0) - (sizes.get((node.pk, "results")) or 0)),
            sizes.get((node.pk, "containers")) or 0,
            sizes.get((node.pk, "outputs")) or 0,
            sizes.get((node.pk, "caches")) or 0,
        )
        for node, in_images in zip(nodes, sum_image_bytes(nodes), strict=True)
    ]


_load_stored_bytes = read_in_groups(_sum_stored_bytes)


def estimate_external_usage(view: LedgerView, usage: MachineUsage) -> Resources:
    """Return what other programs use at least: the usage of the machine, less everything that is allocated."""
    used = usage.used()
    stored = view.stored_bytes + view.spare_bytes + view.cache_bytes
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
    """Return the machine's measured free capacity, minus pending commits and the site's own disk reserve."""
    states = tuple(find_gpu_states(view.onboarded.gpus, usage.gpus if usage else (), held, faults))
    if usage is None:
        return Headroom(gpu_states=states)
    committed_vram = {gpu.identity: gpu.vram_bytes for gpu in view.committed.gpus}
    disk_free = usage.disk_free_bytes + view.spare_bytes + view.cache_bytes
    return Headroom(
        ram_bytes=max(0, usage.ram_free_bytes + view.over_ram_bytes - view.committed.ram_bytes),
        disk_bytes=max(0, disk_free - view.committed.disk_bytes - NUMBERS.home_min_free_bytes),
        gpu_vram_bytes={
            use.gpu.identity: max(0, use.vram_free_bytes - committed_vram.get(use.gpu.identity, 0))
            for use in usage.gpus
            if use.gpu.vram_bytes
        },
        gpu_states=states,
    )
