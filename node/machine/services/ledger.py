"""The ledger as rows: commit, allocate, release, expire.

Every change of a node's lines first raises `Onboarding.generation` in the same transaction. This UPDATE is the lock:
it takes the row on PostgreSQL and the write lock on SQLite, so that nobody changes the lines during a decision. Ports
are reserved in the same transaction: all or none. `node.machine.rules.succession` says how a deployment gets the room
of those that it replaces.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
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
from capabilities.rules.snapshot import invalidate_cached_reads, read_once
from node.machine.rules import ledger as rules
from node.machine.rules.gpu_state import find_gpu_states
from node.machine.rules.hardware import MachineUsage, UsageDocument
from node.machine.rules.ledger import Headroom, LedgerGrant, LedgerItem, LedgerView
from node.machine.rules.resources import Resources, ShortageError
from node.machine.rules.succession import NO_PREDECESSORS, Claimant, LedgerAccount, LedgerHolder, Predecessors
from node.machine.services.balance import (
    build_ledger_account,
    build_node_ledger_view,
    compute_free_capacity,
    estimate_external_usage,
    has_expired,
    load_ledger_account,
    resolve_machine_usage,
)
from node.machine.services.grants import IMAGES, PendingCommit, write_reservations
from node.machine.services.ports import PortAllocator, resolve_port_ranges, transfer_ports_to_heirs
from node.machine.signals import capacity_freed
from node.models import Node, Onboarding, PortReservation, Reservation
from node.pages.live import publish_live_update
from node.selectors import read_row_resources
from node.volume.services import settle_volume_charges
from node.workers.selectors import list_absence_reasons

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
# `list_draining_reasons` reads these columns of a node.
DRAIN_COLUMNS = ("node__name", "node__draining_at", "node__drain_reason")


def ledger(node: Node, usage: UsageDocument | None = None) -> LedgerView:
    """Return the ledger of the node; everything is zero when it is not onboarded."""
    row = Onboarding.objects.filter(node=node).first()
    if row is None:
        return rules.build_ledger_view(Resources(), [], [])
    view = build_node_ledger_view(node, row, load_ledger_account(node, timezone.now()))
    if not usage:
        return view
    measured = MachineUsage.parse(usage)
    states = find_gpu_states(view.onboarded.gpus, measured.gpus, view.held_gpus, row.gpu_faults)
    usable = {state.gpu.identity for state in states if state.is_usable}
    free = replace(view.free, gpus=tuple(gpu for gpu in view.free.gpus if gpu.identity in usable))
    return replace(view, free=free, used_by_others=estimate_external_usage(view, measured))


@dataclass(frozen=True, slots=True)
class QueueAhead:
    """The deployments in the queue that come first on a node: their number, and the resources and static ports kept for
    them.

    `whom` names them and what they wait for. `hint` says how to start all the same. `others`: the same for the other
    nodes of the site, by their ids.
    """

    count: int = 0
    kept: Resources = Resources()
    ports: frozenset[int] = frozenset()
    whom: str = ""
    hint: str = ""
    others: Mapping[UUID, QueueAhead] = field(default_factory=dict)

    def get_for_node(self, node: Node) -> QueueAhead:
        """Return who comes first on another node of the site."""
        return self.others.get(node.pk, NOBODY_AHEAD)

    @property
    def total(self) -> int:
        """How many come first on any node of the site."""
        return self.count + sum(other.count for other in self.others.values())


NOBODY_AHEAD: Final = QueueAhead()


def find_free_capacity(
    node: Node, usage: UsageDocument | None = None
) -> tuple[LedgerView, Headroom, frozenset[int], int] | None:
    """Return what is free now: ledger, machine, reserved ports, and the number of free ports. None when the node
    accepts no work."""
    row = find_onboarding(node)
    now = timezone.now()
    if row is None or list_absence_reasons(node.pk, now) or list_draining_reasons(row.node):
        return None
    free = compute_free_capacity(
        node, row, load_ledger_account(node, now), resolve_machine_usage(node, usage)
    )
    held = frozenset(PortAllocator(node).list_held_ports())
    return free.view, free.headroom, held, resolve_port_ranges(node, own=True).drawn.count_free(held)


@read_once
def find_onboarding(node: Node) -> Onboarding | None:
    """Return what the node offers, with its present name and drain in `node`; None when it is not onboarded."""
    rows = Onboarding.objects.select_related("node").filter(node=node)
    # The offer itself comes with all its columns; `defer` would name all others of the node.
    return rows.only(*(column.name for column in Onboarding._meta.concrete_fields), *DRAIN_COLUMNS).first()


def list_draining_reasons(node: Node) -> tuple[Reason, ...]:
    """Return why a draining node accepts nothing new; empty when it is not draining."""
    if node.draining_at is None:
        return ()
    since = node.draining_at.strftime("%Y-%m-%d %H:%M UTC")
    return (
        Reason(
            "draining",
            f"the node has accepted no new work since {since}"
            + (f": {node.drain_reason}" if node.drain_reason else ""),
            needed="a node that accepts work",
            available=f"{node.name} is being drained",
            hint=f"wait in the queue (--queue), or ask the node's owner to end the drain: {DMS} drain --off",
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

    When sent again with the same allocation ids, return the earlier grants and renew their expiry. What the owner's
    `predecessors` hold on the node counts as free; `allocate` then refuses until they have released it.
    """
    duplicates = rules.list_duplicate_item_errors(items)
    if duplicates:
        raise Refusal("bad_request", duplicates[0].message, reasons=duplicates)
    measured = resolve_machine_usage(node, usage)
    now = timezone.now()
    with transaction.atomic():
        row = lock_ledger(node)
        # The lock keeps other lines from appearing, so one look at them serves all that follows.
        names = [item.allocation_id for item in items]
        lines = list(Reservation.objects.filter(Q(node=node) | Q(allocation_id__in=names)))
        if any(has_expired(line, now) for line in lines):
            _drop_expired(Reservation.objects.filter(node=node), now)
        is_repeat = not {line.allocation_id for line in lines}.isdisjoint(names)
        granted = _renew_existing_grants(node, deployment_id, items, expires_at) if is_repeat else {}
        new_items = [item for item in items if item.allocation_id not in granted]
        if new_items:
            if unavailable_reasons := list_absence_reasons(node.pk, now) + list_draining_reasons(row.node):
                raise ShortageError(unavailable_reasons)
            node_lines = [line for line in lines if line.node_id == node.pk]
            claimant = Claimant(LedgerHolder(owner.pk, deployment_id), predecessors)
            account = _prepare_commit_account(claimant.holder, node, node_lines, now)
            pending = PendingCommit(node, owner, account, claimant, new_items)
            granted |= write_reservations(pending, row, measured, node_lines, expires_at)
        publish_live_update(f"node.{node.pk}")
    return granted


def _prepare_commit_account(
    holder: LedgerHolder, node: Node, lines: Sequence[Reservation], now: datetime
) -> LedgerAccount:
    """Return the account of the node's `lines` for a commit of `holder`, and settle who waits for it."""
    successor_pks = [
        line.pk
        for line in lines
        if line.owner_id == holder.owner_id and holder.deployment_id in line.predecessors
    ]
    if not successor_pks:
        return build_ledger_account(lines, now)
    # These locks keep its successors from starting during the decision.
    successors = list(Reservation.objects.filter(pk__in=successor_pks).order_by("pk").select_for_update())
    account = load_ledger_account(node, now)
    if holder not in account.entries:
        # It has ended and starts again. Its former room belongs to its successors now.
        for line in successors:
            line.predecessors.remove(holder.deployment_id)
        Reservation.objects.bulk_update(successors, ["predecessors"])
    return account


def allocate_reservations(allocation_ids: Collection[str], now: datetime) -> dict[str, Refusal]:
    """Call `allocate` for each, and return the refusals. The usual case costs one query."""
    lines = Reservation.objects.filter(allocation_id__in=allocation_ids, state=State.COMMITTED)
    plain = lines.filter(expires_at__gt=now, predecessors=[], lenders=[])
    refusals = {}
    for key in allocation_ids if allocation_ids and plain.update(**ALLOCATED) < len(allocation_ids) else ():
        try:
            allocate_reservation(key, now=now)
        except Refusal as refusal:
            refusals[key] = refusal
    return refusals


def allocate_reservation(allocation_id: str, *, now: datetime | None = None) -> None:
    """Turn a commit into an allocation, which does not expire. Do nothing when it is one already.

    Refuse while its room is borrowed. The caller, who knows the node, tells its open pages.
    """
    now = now or timezone.now()
    line = Reservation.objects.filter(allocation_id=allocation_id)
    with transaction.atomic():
        locked = line.select_for_update().first()
        if locked is None or has_expired(locked, now):
            reason = "its commit has expired" if locked else "nothing is committed for it"
            raise Refusal(
                "allocation_not_committed",
                f"allocation not committed: {allocation_id}: {reason}",
                status=409,
                hint="commit it again",
            )
        if lenders := _list_active_lenders(locked, now):
            raise Refusal(
                "room_borrowed",
                f"{allocation_id} cannot start: {', '.join(lenders)} still holds its room",
                status=409,
                hint="start it when what it replaces has ended",
            )
        line.update(**ALLOCATED)


def _list_active_lenders(line: Reservation, now: datetime) -> list[str]:
    """Return the deployments and the instances that still hold the room of a line, as people know them."""
    if not line.predecessors and not line.lenders:
        return []
    lent = Q(deployment_id__in=line.predecessors) | Q(pk__in=line.lenders)
    held = Reservation.objects.filter(lent, node=line.node_id, owner=line.owner_id).exclude(
        expires_at__lte=now
    )
    return sorted(
        {
            key.partition("_")[2] or key if deployment == line.deployment_id else deployment[:8]
            for deployment, key in held.values_list("deployment_id", "allocation_id")
        }
    )


def list_lender_allocation_ids(allocation_ids: Iterable[str]) -> list[str]:
    """Return the allocations of their own deployment in whose room these still wait."""
    lender_lists = Reservation.objects.filter(allocation_id__in=allocation_ids).values_list(
        "lenders", flat=True
    )
    lines = Reservation.objects.filter(pk__in={pk for lenders in lender_lists for pk in lenders})
    return list(lines.values_list("allocation_id", flat=True))


def clear_reservation_expiry(allocation_ids: Iterable[str]) -> None:
    """Let commits that have not expired last until they are released."""
    lines = Reservation.objects.filter(allocation_id__in=allocation_ids, expires_at__gt=timezone.now())
    lines.update(expires_at=None)


def release_reservations(allocation_ids: Iterable[str]) -> None:
    """Delete the lines and ports of these allocations, if they have any. A port with an heir passes to it."""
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
    row = find_onboarding(node)
    assert row is not None
    return row


def lock_all_ledgers() -> None:
    """Lock the ledgers of all nodes, in the order in which a commit on several of them does."""
    list(Onboarding.objects.select_for_update(no_key=True).order_by("node_id").values_list("pk", flat=True))


def _drop_expired(lines: Any, now: datetime) -> int:
    return _delete_reservations(lines.filter(state=State.COMMITTED, expires_at__lte=now))


def _delete_reservations(lines: Any, port_holders: Sequence[str] = ()) -> int:
    # Rows are locked in the same order everywhere, so that two transactions never wait for each other.
    locked_rows = list(lines.order_by("pk").select_for_update().values_list("pk", "allocation_id", "node_id"))
    names = {*port_holders, *(name for _, name, _ in locked_rows)}
    if names and PortReservation.objects.filter(allocation_id__in=names).delete()[0]:
        transfer_ports_to_heirs({node_id for _, _, node_id in locked_rows})
    if locked_rows:
        invalidate_cached_reads()
        Reservation.objects.filter(pk__in=[pk for pk, _, _ in locked_rows]).delete()
        # The data that these allocations wrote to volumes now counts in the ledger by itself.
        settle_volume_charges(
            (name for _, name, _ in locked_rows), {node_id for _, _, node_id in locked_rows}
        )
        for node_id in {node_id for _, _, node_id in locked_rows}:
            publish_live_update(f"node.{node_id}")
            capacity_freed.send(sender=None, node_id=node_id)
    return len(locked_rows)


def _renew_existing_grants(
    node: Node, deployment_id: str, items: Sequence[LedgerItem], expires_at: datetime
) -> dict[str, LedgerGrant]:
    wanted = {item.allocation_id: item for item in items}
    granted = {}
    for line in Reservation.objects.filter(allocation_id__in=wanted).order_by("pk").select_for_update():
        item, amount = wanted[line.allocation_id], read_row_resources(line)
        held = PortReservation.objects.filter(node=node, allocation_id=line.allocation_id).order_by("pk")
        ports = list(held.values_list("port", flat=True))
        ours = line.node_id == node.pk and line.deployment_id == deployment_id
        if not ours or not rules.is_same_demand(amount, ports, item):
            raise Refusal(
                "already_committed",
                f"allocation {line.allocation_id} is already {line.state} with other resources or ports, "
                "or on another node",
                status=409,
                hint="release it first",
            )
        granted[line.allocation_id] = LedgerGrant(amount, ports)
        if line.expires_at is not None:
            Reservation.objects.filter(pk=line.pk).update(expires_at=expires_at)
    return granted


def record_excess_memory(node: Node, over_bytes: int) -> None:
    """Store how much memory the node's workloads use beyond their reservations."""
    Onboarding.objects.filter(node=node).exclude(over_ram_bytes=over_bytes).update(over_ram_bytes=over_bytes)
