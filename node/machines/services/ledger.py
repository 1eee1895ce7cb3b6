"""The resource ledger in the database: commit, allocate, release and expire reservations.

A commit first increments `Onboarding.generation`. That UPDATE is the ledger lock: it takes the row lock on
PostgreSQL and the write lock on SQLite, so two commits cannot be granted the same capacity. Ports are reserved in
the same transaction. `node.machines.rules.succession` explains how a deployment borrows capacity from those it
replaces.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any, Final
from uuid import UUID

from django.db import transaction
from django.db.models import F, Q
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.snapshot import invalidate_cached_reads, read_in_groups
from node.machines.rules import ledger as rules
from node.machines.rules.gpu_state import find_gpu_states
from node.machines.rules.hardware import MachineUsage, UsageDocument
from node.machines.rules.ledger import Headroom, LedgerGrant, LedgerItem, LedgerView
from node.machines.rules.resources import Resources, ShortageError
from node.machines.rules.succession import (
    NO_PREDECESSORS,
    Claimant,
    LedgerAccount,
    LedgerHolder,
    Predecessors,
)
from node.machines.services.balance import (
    build_ledger_account,
    build_node_ledger_view,
    compute_capacity_shares,
    compute_free_capacity,
    estimate_external_usage,
    has_expired,
    load_ledger_account,
    resolve_machine_usage,
)
from node.machines.services.ports import PortAllocator, resolve_port_ranges, transfer_ports_to_heirs
from node.machines.signals import capacity_freed
from node.models import Node, Onboarding, PortReservation, Reservation
from node.pages.live import publish_live_update
from node.selectors import read_row_resources
from node.volumes.services import settle_volume_charges
from node.wake import enqueue_on_commit, format_node_queue
from node.workers.selectors import find_absence_start, list_absence_reasons

__all__ = [
    "IMAGES",
    "NOBODY_AHEAD",
    "QueueAhead",
    "LedgerGrant",
    "LedgerItem",
    "LedgerView",
    "allocate_reservation",
    "allocate_reservations",
    "commit",
    "delete_expired_reservations",
    "find_free_capacity",
    "clear_reservation_expiry",
    "ledger",
    "list_lender_allocation_ids",
    "lock_ledger",
    "lock_all_ledgers",
    "release_reservations",
]  # fmt: skip

State = Reservation.State
ALLOCATED: Final[Mapping[str, object]] = {
    "state": State.ALLOCATED,
    "expires_at": None,
    "predecessors": [],
    "lenders": [],
}
# `list_unavailable_reasons` reads these columns of a node.
NODE_COLUMNS = (
    "node__name",
    "node__draining_at",
    "node__drain_reason",
    "node__last_seen_at",
    "node__left_at",
)

IMAGES: Final = "workers.tasks.images.look"


def ledger(node: Node, usage: UsageDocument | None = None) -> LedgerView:
    """Return the ledger of the node; everything is zero when it is not onboarded."""
    onboarding = Onboarding.objects.filter(node=node).first()
    if onboarding is None:
        return rules.build_ledger_view(Resources(), [], [])
    view = build_node_ledger_view(node, onboarding, load_ledger_account(node, timezone.now()))
    if not usage:
        return view
    measured = MachineUsage.parse(usage)
    states = find_gpu_states(view.onboarded.gpus, measured.gpus, view.held_gpus, onboarding.gpu_faults)
    usable = {state.gpu.identity for state in states if state.is_usable}
    free = replace(view.free, gpus=tuple(gpu for gpu in view.free.gpus if gpu.identity in usable))
    return replace(view, free=free, used_by_others=estimate_external_usage(view, measured))


@dataclass(frozen=True, slots=True)
class QueueAhead:
    """The queued deployments with priority on a node, and the resources and static ports set aside for them.

    `whom` describes them and what they wait for. `hint` explains how to start anyway. `others` has the same data for
    the site's other nodes, by node id.
    """

    count: int = 0
    kept: Resources = Resources()
    ports: frozenset[int] = frozenset()
    whom: str = ""
    hint: str = ""
    others: Mapping[UUID, QueueAhead] = field(default_factory=dict)

    def get_for_node(self, node: Node) -> QueueAhead:
        """Return the queued deployments with priority on another node of the site."""
        return self.others.get(node.pk, NOBODY_AHEAD)

    @property
    def total(self) -> int:
        """The number of queued deployments with priority, summed over all nodes."""
        return self.count + sum(other.count for other in self.others.values())


NOBODY_AHEAD: Final = QueueAhead()


def find_free_capacity(
    node: Node, usage: UsageDocument | None = None
) -> tuple[LedgerView, Headroom, frozenset[int], int] | None:
    """Return (ledger, headroom, reserved ports, number of free ports), or None if the node accepts no work."""
    onboarding = find_onboarding(node)
    now = timezone.now()
    if onboarding is None or list_unavailable_reasons(onboarding.node, now):
        return None
    free = compute_free_capacity(
        node, onboarding, load_ledger_account(node, now), resolve_machine_usage(node, usage)
    )
    held = frozenset(PortAllocator(node).list_held_ports())
    return free.view, free.headroom, held, resolve_port_ranges(node, own=True).drawn.count_free(held)


def _load_onboardings(nodes: Sequence[Node]) -> list[Onboarding | None]:
    """Return each node's Onboarding row with the current NODE_COLUMNS, or None if it is not onboarded."""
    rows = Onboarding.objects.select_related("node").filter(node__in=nodes)
    onboarding_columns = [column.name for column in Onboarding._meta.concrete_fields]
    onboardings = {row.node_id: row for row in rows.only(*onboarding_columns, *NODE_COLUMNS)}
    return [onboardings.get(node.pk) for node in nodes]


find_onboarding = read_in_groups(_load_onboardings)


def list_unavailable_reasons(node: Node, now: datetime) -> tuple[Reason, ...]:
    """Return why the node of a row from `find_onboarding` accepts nothing new: it is away, or it drains."""
    # The row may be as old as its batch, so an absence is confirmed by a query.
    absence = list_absence_reasons(node.pk, now) if find_absence_start(node, now) else ()
    return absence + list_draining_reasons(node)


def list_draining_reasons(node: Node) -> tuple[Reason, ...]:
    """Return why a draining node accepts nothing new; empty when it is not draining."""
    if node.draining_at is None:
        return ()
    since = node.draining_at.strftime("%Y-%m-%d %H:%M UTC")
    return (
        Reason(
            "draining",
            f"the machine has accepted no new work since {since}"
            + (f": {node.drain_reason}" if node.drain_reason else ""),
            needed="a machine that accepts work",
            available=f"{node.name} is being drained",
            hint=f"wait in the queue (--queue), or ask the machine's owner to end the drain: "
            f"{DMS} machines drain --off",
        ),
    )


def commit(
    node: Node,
    *,
    deployment_id: str,
    owner: Identity,
    items: Sequence[LedgerItem],
    expires_at: datetime,
    usage: UsageDocument | None = None,
    predecessors: Predecessors = NO_PREDECESSORS,
) -> dict[str, LedgerGrant]:
    """Commit all `items` until `expires_at`, or commit none and raise Refusal with every reason.

    A repeated call with the same allocation ids returns the earlier grants and renews their expiry. Capacity held by
    the owner's `predecessors` counts as free; `allocate_reservation` refuses until they have released it.
    """
    duplicates = rules.list_duplicate_item_errors(items)
    if duplicates:
        raise Refusal("bad_request", duplicates[0].message, reasons=duplicates)
    measured = resolve_machine_usage(node, usage)
    now = timezone.now()
    with transaction.atomic():
        onboarding = lock_ledger(node)
        # No reservation can be added to this node while the lock is held, so one query is enough.
        allocation_ids = [item.allocation_id for item in items]
        reservations = list(Reservation.objects.filter(Q(node=node) | Q(allocation_id__in=allocation_ids)))
        if any(has_expired(reservation, now) for reservation in reservations):
            _drop_expired(Reservation.objects.filter(node=node), now)
        granted: dict[str, LedgerGrant] = {}
        reserved_ids = {reservation.allocation_id for reservation in reservations}
        if reserved_ids.intersection(allocation_ids):
            granted = _renew_existing_grants(node, deployment_id, items, expires_at)
        new_items = [item for item in items if item.allocation_id not in granted]
        if new_items:
            if unavailable_reasons := list_absence_reasons(node.pk, now) + list_draining_reasons(
                onboarding.node
            ):
                raise ShortageError(unavailable_reasons)
            node_reservations = [
                reservation for reservation in reservations if reservation.node_id == node.pk
            ]
            claimant = Claimant(LedgerHolder(owner.pk, deployment_id), predecessors)
            account = _prepare_commit_account(claimant.holder, node, node_reservations, now)
            pending = PendingCommit(node, owner, account, claimant, new_items)
            granted |= write_reservations(pending, onboarding, measured, node_reservations, expires_at)
        publish_live_update(f"node.{node.pk}")
    return granted


def _prepare_commit_account(
    holder: LedgerHolder, node: Node, reservations: Sequence[Reservation], now: datetime
) -> LedgerAccount:
    """Return the account for a commit by `holder`. If it is restarting, its successors stop waiting for it."""
    successor_pks = [
        reservation.pk
        for reservation in reservations
        if reservation.owner_id == holder.owner_id and holder.deployment_id in reservation.predecessors
    ]
    if not successor_pks:
        return build_ledger_account(reservations, now)
    # `allocate_reservation` does not take the ledger lock. Lock the successors' rows so that none starts during this
    # commit, and reload the account in case one just did.
    successors = list(Reservation.objects.filter(pk__in=successor_pks).order_by("pk").select_for_update())
    account = load_ledger_account(node, now)
    if holder not in account.entries:
        # The holder has ended and is starting again. Its former capacity now belongs to its successors.
        for reservation in successors:
            reservation.predecessors.remove(holder.deployment_id)
        Reservation.objects.bulk_update(successors, ["predecessors"])
    return account


def allocate_reservations(allocation_ids: Collection[str], now: datetime) -> dict[str, Refusal]:
    """Allocate several reservations, and return the refusals by allocation id. Usually takes one query."""
    if not allocation_ids:
        return {}
    committed = Reservation.objects.filter(allocation_id__in=allocation_ids, state=State.COMMITTED)
    ready = committed.filter(expires_at__gt=now, predecessors=[], lenders=[])
    allocated_count = ready.update(**ALLOCATED)
    if allocated_count >= len(allocation_ids):
        return {}
    # The count does not show which ones were skipped. Allocating is idempotent, so try each of them.
    refusals = {}
    for allocation_id in allocation_ids:
        try:
            allocate_reservation(allocation_id, now=now)
        except Refusal as refusal:
            refusals[allocation_id] = refusal
    return refusals


def allocate_reservation(allocation_id: str, *, now: datetime | None = None) -> None:
    """Mark a committed reservation as allocated, so that it no longer expires. Idempotent.

    Raise Refusal if it has expired or a lender still holds its capacity. The caller publishes the node's live
    update.
    """
    now = now or timezone.now()
    rows = Reservation.objects.filter(allocation_id=allocation_id)
    with transaction.atomic():
        # The row lock keeps the sweep from deleting the reservation between the checks and the update.
        reservation = rows.select_for_update().first()
        if reservation is None or has_expired(reservation, now):
            reason = "its commit has expired" if reservation else "nothing is committed for it"
            raise Refusal(
                "allocation_not_committed",
                f"allocation not committed: {allocation_id}: {reason}",
                status=409,
                hint="commit it again",
            )
        if lenders := _list_active_lenders(reservation, now):
            raise Refusal(
                "room_borrowed",
                f"{allocation_id} cannot start: {', '.join(lenders)} still holds its capacity",
                status=409,
                hint="start it when what it replaces has ended",
            )
        rows.update(**ALLOCATED)


def _list_active_lenders(reservation: Reservation, now: datetime) -> list[str]:
    """Return the display names of the deployments and instances that still hold a reservation's capacity."""
    if not reservation.predecessors and not reservation.lenders:
        return []
    lent = Q(deployment_id__in=reservation.predecessors) | Q(pk__in=reservation.lenders)
    held = Reservation.objects.filter(lent, node=reservation.node_id, owner=reservation.owner_id).exclude(
        expires_at__lte=now
    )
    labels = set()
    for deployment_id, allocation_id in held.values_list("deployment_id", "allocation_id"):
        if deployment_id == reservation.deployment_id:
            _, _, instance_name = allocation_id.partition("_")
            labels.add(instance_name or allocation_id)
        else:
            labels.add(deployment_id[:8])
    return sorted(labels)


def list_lender_allocation_ids(allocation_ids: Iterable[str]) -> list[str]:
    """Return the allocations of the same deployment whose capacity these allocations are waiting for."""
    lender_lists = Reservation.objects.filter(allocation_id__in=allocation_ids).values_list(
        "lenders", flat=True
    )
    reservations = Reservation.objects.filter(pk__in={pk for lenders in lender_lists for pk in lenders})
    return list(reservations.values_list("allocation_id", flat=True))


def clear_reservation_expiry(allocation_ids: Iterable[str]) -> None:
    """Let commits that have not expired last until they are released."""
    reservations = Reservation.objects.filter(allocation_id__in=allocation_ids, expires_at__gt=timezone.now())
    reservations.update(expires_at=None)


def release_reservations(allocation_ids: Iterable[str]) -> None:
    """Delete the allocations' resource and port reservations. A port passes to the next allocation waiting for it."""
    ids = list(allocation_ids)
    with transaction.atomic():
        _delete_reservations(Reservation.objects.filter(allocation_id__in=ids), ids)


def delete_expired_reservations(now: datetime) -> int:
    """Delete every expired commit, and return how many there were."""
    with transaction.atomic():
        return _drop_expired(Reservation.objects.all(), now)


def lock_ledger(node: Node) -> Onboarding:
    """Take the ledger's lock until the transaction ends; `Refusal` when the node is not onboarded."""
    if not Onboarding.objects.filter(node=node).update(generation=F("generation") + 1):
        raise rules.build_not_onboarded_refusal()
    onboarding = find_onboarding(node)
    assert onboarding is not None
    return onboarding


def lock_all_ledgers() -> None:
    """Lock all ledgers in node id order. A multi-node commit uses the same order, which prevents deadlocks."""
    list(Onboarding.objects.select_for_update(no_key=True).order_by("node_id").values_list("pk", flat=True))


def _drop_expired(reservations: Any, now: datetime) -> int:
    return _delete_reservations(reservations.filter(state=State.COMMITTED, expires_at__lte=now))


def _delete_reservations(reservations: Any, port_holders: Sequence[str] = ()) -> int:
    # Lock in primary key order, as everywhere else, to prevent deadlocks.
    locked_rows = list(
        reservations.order_by("pk").select_for_update().values_list("pk", "allocation_id", "node_id")
    )
    allocation_ids = [allocation_id for _, allocation_id, _ in locked_rows]
    node_ids = {node_id for _, _, node_id in locked_rows}
    if port_holder_ids := {*port_holders, *allocation_ids}:
        deleted_port_count, _ = PortReservation.objects.filter(allocation_id__in=port_holder_ids).delete()
        if deleted_port_count:
            transfer_ports_to_heirs(node_ids)
    if locked_rows:
        invalidate_cached_reads()
        Reservation.objects.filter(pk__in=[pk for pk, _, _ in locked_rows]).delete()
        # The reservations covered the data written to volumes. From now on the ledger counts it separately.
        settle_volume_charges(allocation_ids, node_ids)
        for node_id in node_ids:
            publish_live_update(f"node.{node_id}")
            capacity_freed.send(sender=None, node_id=node_id)
    return len(locked_rows)


def _renew_existing_grants(
    node: Node, deployment_id: str, items: Sequence[LedgerItem], expires_at: datetime
) -> dict[str, LedgerGrant]:
    items_by_id = {item.allocation_id: item for item in items}
    granted = {}
    for reservation in (
        Reservation.objects.filter(allocation_id__in=items_by_id).order_by("pk").select_for_update()
    ):
        item = items_by_id[reservation.allocation_id]
        amount = read_row_resources(reservation)
        held = PortReservation.objects.filter(node=node, allocation_id=reservation.allocation_id).order_by(
            "pk"
        )
        ports = list(held.values_list("port", flat=True))
        is_same_holder = reservation.node_id == node.pk and reservation.deployment_id == deployment_id
        if not is_same_holder or not rules.is_same_demand(amount, ports, item):
            raise Refusal(
                "already_committed",
                f"allocation {reservation.allocation_id} is already {reservation.state} with other resources or ports, "
                "or on another node",
                status=409,
                hint="release it first",
            )
        granted[reservation.allocation_id] = LedgerGrant(amount, ports)
        if reservation.expires_at is not None:
            Reservation.objects.filter(pk=reservation.pk).update(expires_at=expires_at)
    return granted


def record_excess_memory(node: Node, over_bytes: int) -> None:
    """Store how much memory the node's workloads use beyond their reservations."""
    Onboarding.objects.filter(node=node).exclude(over_ram_bytes=over_bytes).update(over_ram_bytes=over_bytes)


@dataclass(frozen=True, slots=True)
class PendingCommit:
    """The items of a commit that have no reservation yet, with the account of their node."""

    node: Node
    owner: Identity
    account: LedgerAccount
    claimant: Claimant
    items: Sequence[LedgerItem]


def write_reservations(
    pending: PendingCommit,
    onboarding: Onboarding,
    usage: MachineUsage | None,
    reservations: Sequence[Reservation],
    expires_at: datetime,
) -> dict[str, LedgerGrant]:
    """Create a reservation for each item. `reservations` are the node's existing ones.

    Raise ShortageError with every reason; the caller then rolls back.
    """
    node = pending.node
    account = pending.account
    claimant = pending.claimant
    reasons: list[Reason] = []
    with _collect_refusal_reasons(reasons):
        shares, view = compute_capacity_shares(node, onboarding, account, usage, claimant, pending.items)
    # Try the ports even after a resource shortage, so that the refusal lists every reason.
    ports = _reserve_ports(pending, reasons)
    if reasons:
        raise ShortageError(tuple(reasons))
    reservation_pks = {reservation.allocation_id: reservation.pk for reservation in reservations}
    predecessors = sorted(lender.deployment_id for lender in account.list_lenders(claimant))
    Reservation.objects.bulk_create(
        Reservation(
            node=node,
            owner=pending.owner,
            deployment_id=claimant.holder.deployment_id,
            allocation_id=key,
            cpu_centicores=amount.cpu_centicores,
            ram_bytes=amount.ram_bytes,
            disk_bytes=amount.disk_bytes,
            gpus=[gpu.document() for gpu in amount.gpus],
            expires_at=expires_at,
            predecessors=predecessors,
            lenders=sorted(reservation_pks[lender] for lender in lenders),
        )
        for key, (amount, lenders) in shares.items()
    )
    if account.list_never_concurrent(claimant):
        transfer_ports_to_heirs([node.pk])
    required_disk_bytes = sum(item.resources.disk_bytes for item in pending.items)
    if required_disk_bytes > view.free.disk_bytes - view.spare_bytes - view.cache_bytes:
        enqueue_on_commit(IMAGES, queue=format_node_queue(node.pk))  # it deletes unused caches and images
    return {key: LedgerGrant(amount, ports[key], lenders) for key, (amount, lenders) in shares.items()}


def _reserve_ports(pending: PendingCommit, reasons: list[Reason]) -> dict[str, list[int]]:
    """Reserve the ports of each item, static ones first, and add to `reasons` why that fails."""
    account = pending.account
    claimant = pending.claimant
    non_concurrent_entries = (
        *account.list_entries(account.list_never_concurrent(claimant)),
        *account.list_outdated_entries(claimant),
    )
    non_concurrent = frozenset(entry.allocation_id for entry in non_concurrent_entries)

    def build_allocator(item: LedgerItem) -> PortAllocator:
        return PortAllocator(
            pending.node, own=item.own, asker=pending.owner, apart=non_concurrent | item.shares
        )

    ports: dict[str, list[int]] = {item.allocation_id: [] for item in pending.items}
    # Static ports go first, so that a dynamic port cannot take a number that another item requires.
    for item in pending.items:
        if not item.static_ports:
            continue
        with _collect_refusal_reasons(reasons):
            build_allocator(item).allocate_ports(item.allocation_id, item.static_ports)
            ports[item.allocation_id] += item.static_ports
    # Items with the same names get the same numbers, unless they had different ones.
    ports_by_names: dict[tuple[tuple[str, ...], tuple[int, ...]], Sequence[int]] = {}
    # Items that had ports before go first, so that a new item cannot take their numbers.
    for item in sorted(pending.items, key=lambda ledger_item: not any(ledger_item.former_ports)):
        if item.dynamic_ports and not reasons:
            previous_ports = tuple(filter(None, item.former_ports))
            former = ports_by_names.get((item.port_names, previous_ports), item.former_ports)
            with _collect_refusal_reasons(reasons):
                chosen_ports = build_allocator(item).allocate_random(
                    item.allocation_id, item.dynamic_ports, item.port_names, former
                )
                ports[item.allocation_id] += chosen_ports
                ports_by_names[item.port_names, previous_ports] = chosen_ports
                ports_by_names[item.port_names, ()] = chosen_ports
    return ports


@contextmanager
def _collect_refusal_reasons(reasons: list[Reason]) -> Iterator[None]:
    try:
        yield
    except Refusal as refusal:
        reasons += refusal.reasons or (Reason("ports", refusal.detail, path="ports"),)
