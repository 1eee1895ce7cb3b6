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
from node.machine.rules.hardware import Usage, UsageDocument
from node.machine.rules.ledger import Granted, Headroom, LedgerItem, LedgerView
from node.machine.rules.resources import Resources, Shortage
from node.machine.rules.succession import NO_PREDECESSORS, Account, Claimant, Holder, Predecessors
from node.machine.services.balance import (
    account_of,
    account_on,
    balance,
    has_expired,
    measured_on,
    used_by_others,
    view_from,
)
from node.machine.services.granting import IMAGES, Asked, grant
from node.machine.services.ports import PortAllocator, port_ranges, ports_pass_on
from node.machine.signals import freed
from node.models import Node, Onboarding, PortReservation, Reservation
from node.pages.live import changed
from node.selectors import amount_of
from node.volume.services import volumes_settle
from node.workers.selectors import away_reasons

__all__ = [
    "IMAGES",
    "NOBODY_AHEAD",
    "Ahead",
    "Granted",
    "LedgerItem",
    "LedgerView",
    "allocate",
    "allocate_all",
    "commit",
    "expire",
    "free_now",
    "keep",
    "ledger",
    "lenders_of",
    "lock",
    "lock_all",
    "release",
]  # fmt: skip

State = Reservation.State
ALLOCATED: Final[Mapping[str, object]] = {
    "state": State.ALLOCATED,
    "expires_at": None,
    "predecessors": [],
    "lenders": [],
}
# `draining_reasons` reads these columns of a node.
DRAIN = ("node__name", "node__draining_at", "node__drain_reason")


def ledger(node: Node, usage: UsageDocument | None = None) -> LedgerView:
    """Return the ledger of the node; everything is zero when it is not onboarded."""
    row = Onboarding.objects.filter(node=node).first()
    if row is None:
        return rules.view_of(Resources(), [], [])
    view = view_from(node, row, account_on(node, timezone.now()))
    if not usage:
        return view
    measured = Usage.parse(usage)
    states = find_gpu_states(view.onboarded.gpus, measured.gpus, view.held_gpus, row.gpu_faults)
    usable = {state.gpu.identity for state in states if state.is_usable}
    free = replace(view.free, gpus=tuple(gpu for gpu in view.free.gpus if gpu.identity in usable))
    return replace(view, free=free, used_by_others=used_by_others(view, measured))


@dataclass(frozen=True, slots=True)
class Ahead:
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
    others: Mapping[UUID, Ahead] = field(default_factory=dict)

    def on(self, node: Node) -> Ahead:
        """Return who comes first on another node of the site."""
        return self.others.get(node.pk, NOBODY_AHEAD)

    @property
    def total(self) -> int:
        """How many come first on any node of the site."""
        return self.count + sum(other.count for other in self.others.values())


NOBODY_AHEAD: Final = Ahead()


def free_now(
    node: Node, usage: UsageDocument | None = None
) -> tuple[LedgerView, Headroom, frozenset[int], int] | None:
    """Return what is free now: ledger, machine, reserved ports, and the number of free ports. None when the node
    accepts no work."""
    row = offer_of(node)
    now = timezone.now()
    if row is None or away_reasons(node.pk, now) or draining_reasons(row.node):
        return None
    free = balance(node, row, account_on(node, now), measured_on(node, usage))
    held = frozenset(PortAllocator(node).held())
    return free.view, free.headroom, held, port_ranges(node, own=True).drawn.free_count(held)


@read_once
def offer_of(node: Node) -> Onboarding | None:
    """Return what the node offers, with its present name and drain in `node`; None when it is not onboarded."""
    rows = Onboarding.objects.select_related("node").filter(node=node)
    # The offer itself comes with all its columns; `defer` would name all others of the node.
    return rows.only(*(one.name for one in Onboarding._meta.concrete_fields), *DRAIN).first()


def draining_reasons(node: Node) -> tuple[Reason, ...]:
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
) -> dict[str, Granted]:
    """Commit all `items` until `expires_at`, or commit none and raise Refusal with every reason.

    When sent again with the same allocation ids, return the earlier grants and renew their expiry. What the owner's
    `predecessors` hold on the node counts as free; `allocate` then refuses until they have released it.
    """
    duplicates = rules.duplicate_reasons(items)
    if duplicates:
        raise Refusal("bad_request", duplicates[0].message, reasons=duplicates)
    measured = measured_on(node, usage)
    now = timezone.now()
    with transaction.atomic():
        row = lock(node)
        # The lock keeps other lines from appearing, so one look at them serves all that follows.
        names = [item.allocation_id for item in items]
        lines = list(Reservation.objects.filter(Q(node=node) | Q(allocation_id__in=names)))
        if any(has_expired(line, now) for line in lines):
            _drop_expired(Reservation.objects.filter(node=node), now)
        known = not {line.allocation_id for line in lines}.isdisjoint(names)
        granted = _granted_before(node, deployment_id, items, expires_at) if known else {}
        rest = [item for item in items if item.allocation_id not in granted]
        if rest:
            if closed := away_reasons(node.pk, now) + draining_reasons(row.node):
                raise Shortage(closed)
            here = [line for line in lines if line.node_id == node.pk]
            claimant = Claimant(Holder(owner.pk, deployment_id), predecessors)
            account = _account_for(claimant.holder, node, here, now)
            asked = Asked(node, owner, account, claimant, rest)
            granted |= grant(asked, row, measured, here, expires_at)
        changed(f"node.{node.pk}")
    return granted


def _account_for(holder: Holder, node: Node, lines: Sequence[Reservation], now: datetime) -> Account:
    """Return the account of the node's `lines` for a commit of `holder`, and settle who waits for it."""
    named = [
        line.pk
        for line in lines
        if line.owner_id == holder.owner_id and holder.deployment_id in line.predecessors
    ]
    if not named:
        return account_of(lines, now)
    # These locks keep its successors from starting during the decision.
    successors = list(Reservation.objects.filter(pk__in=named).order_by("pk").select_for_update())
    account = account_on(node, now)
    if holder not in account.entries:
        # It has ended and starts again. Its former room belongs to its successors now.
        for line in successors:
            line.predecessors.remove(holder.deployment_id)
        Reservation.objects.bulk_update(successors, ["predecessors"])
    return account


def allocate_all(allocation_ids: Collection[str], now: datetime) -> dict[str, Refusal]:
    """Call `allocate` for each, and return the refusals. The usual case costs one query."""
    lines = Reservation.objects.filter(allocation_id__in=allocation_ids, state=State.COMMITTED)
    plain = lines.filter(expires_at__gt=now, predecessors=[], lenders=[])
    refusals = {}
    for key in allocation_ids if allocation_ids and plain.update(**ALLOCATED) < len(allocation_ids) else ():
        try:
            allocate(key, now=now)
        except Refusal as refusal:
            refusals[key] = refusal
    return refusals


def allocate(allocation_id: str, *, now: datetime | None = None) -> None:
    """Turn a commit into an allocation, which does not expire. Do nothing when it is one already.

    Refuse while its room is borrowed. The caller, who knows the node, tells its open pages.
    """
    now = now or timezone.now()
    line = Reservation.objects.filter(allocation_id=allocation_id)
    with transaction.atomic():
        locked = line.select_for_update().first()
        if locked is None or has_expired(locked, now):
            why = "its commit has expired" if locked else "nothing is committed for it"
            raise Refusal(
                "allocation_not_committed",
                f"allocation not committed: {allocation_id}: {why}",
                status=409,
                hint="commit it again",
            )
        if lenders := _still_holding(locked, now):
            raise Refusal(
                "room_borrowed",
                f"{allocation_id} cannot start: {', '.join(lenders)} still holds its room",
                status=409,
                hint="start it when what it replaces has ended",
            )
        line.update(**ALLOCATED)


def _still_holding(line: Reservation, now: datetime) -> list[str]:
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


def lenders_of(allocation_ids: Iterable[str]) -> list[str]:
    """Return the allocations of their own deployment in whose room these still wait."""
    named = Reservation.objects.filter(allocation_id__in=allocation_ids).values_list("lenders", flat=True)
    lines = Reservation.objects.filter(pk__in={pk for lenders in named for pk in lenders})
    return list(lines.values_list("allocation_id", flat=True))


def keep(allocation_ids: Iterable[str]) -> None:
    """Let commits that have not expired last until they are released."""
    lines = Reservation.objects.filter(allocation_id__in=allocation_ids, expires_at__gt=timezone.now())
    lines.update(expires_at=None)


def release(allocation_ids: Iterable[str]) -> None:
    """Delete the lines and ports of these allocations, if they have any. A port with an heir passes to it."""
    ids = list(allocation_ids)
    with transaction.atomic():
        _drop(Reservation.objects.filter(allocation_id__in=ids), ids)


def expire(now: datetime) -> int:
    """Delete every expired commit, and return how many there were."""
    with transaction.atomic():
        return _drop_expired(Reservation.objects.all(), now)


def lock(node: Node) -> Onboarding:
    """Take the ledger's lock until the transaction ends; `Refusal` when the node is not onboarded."""
    if not Onboarding.objects.filter(node=node).update(generation=F("generation") + 1):
        raise rules.not_onboarded()
    row = offer_of(node)
    assert row is not None
    return row


def lock_all() -> None:
    """Lock the ledgers of all nodes, in the order in which a commit on several of them does."""
    list(Onboarding.objects.select_for_update(no_key=True).order_by("node_id").values_list("pk", flat=True))


def _drop_expired(lines: Any, now: datetime) -> int:
    return _drop(lines.filter(state=State.COMMITTED, expires_at__lte=now))


def _drop(lines: Any, ports_of: Sequence[str] = ()) -> int:
    # Rows are locked in the same order everywhere, so that two transactions never wait for each other.
    found = list(lines.order_by("pk").select_for_update().values_list("pk", "allocation_id", "node_id"))
    names = {*ports_of, *(name for _, name, _ in found)}
    if names and PortReservation.objects.filter(allocation_id__in=names).delete()[0]:
        ports_pass_on({node_id for _, _, node_id in found})
    if found:
        invalidate_cached_reads()
        Reservation.objects.filter(pk__in=[pk for pk, _, _ in found]).delete()
        # The data that these allocations wrote to volumes now counts in the ledger by itself.
        volumes_settle((name for _, name, _ in found), {node_id for _, _, node_id in found})
        for node_id in {node_id for _, _, node_id in found}:
            changed(f"node.{node_id}")
            freed.send(sender=None, node_id=node_id)
    return len(found)


def _granted_before(
    node: Node, deployment_id: str, items: Sequence[LedgerItem], expires_at: datetime
) -> dict[str, Granted]:
    wanted = {item.allocation_id: item for item in items}
    granted = {}
    for line in Reservation.objects.filter(allocation_id__in=wanted).order_by("pk").select_for_update():
        item, amount = wanted[line.allocation_id], amount_of(line)
        held = PortReservation.objects.filter(node=node, allocation_id=line.allocation_id).order_by("pk")
        ports = list(held.values_list("port", flat=True))
        ours = line.node_id == node.pk and line.deployment_id == deployment_id
        if not ours or not rules.same_demand(amount, ports, item):
            raise Refusal(
                "already_committed",
                f"allocation {line.allocation_id} is already {line.state} with other resources or ports, "
                "or on another node",
                status=409,
                hint="release it first",
            )
        granted[line.allocation_id] = Granted(amount, ports)
        if line.expires_at is not None:
            Reservation.objects.filter(pk=line.pk).update(expires_at=expires_at)
    return granted


def over_set(node: Node, over_bytes: int) -> None:
    """Store how much memory the node's workloads use beyond their reservations."""
    Onboarding.objects.filter(node=node).exclude(over_ram_bytes=over_bytes).update(over_ram_bytes=over_bytes)
