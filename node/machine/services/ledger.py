"""The ledger as rows: commit, allocate, release, expire.

Every change of a node's lines first raises `Onboarding.generation` in the same transaction. This UPDATE is the lock:
it takes the row on PostgreSQL and the write lock on SQLite, so that nobody changes the lines during a decision. Ports
are reserved in the same transaction: all or none.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any, Final
from uuid import UUID

from django.db import transaction
from django.db.models import F, Q
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from node.image.services import images_held
from node.machine.rules import ledger as rules
from node.machine.rules.hardware import Usage
from node.machine.rules.ledger import Granted, Headroom, LedgerItem, LedgerView
from node.machine.rules.resources import Resources, Shortage
from node.machine.services.hardware import usage_of
from node.machine.services.kept import kept_bytes
from node.machine.services.ports import PortAllocator, port_ranges
from node.machine.signals import freed
from node.models import Node, Onboarding, PortReservation, Reservation
from node.pages.live import changed
from node.selectors import amount_of
from node.volume.services import volumes_bytes, volumes_settle
from node.wake import node_queue, wake
from node.workers.selectors import away_reasons

__all__ = [
    "Ahead", "Granted", "LedgerItem", "LedgerView", "NOBODY_AHEAD",
    "allocate", "commit", "expire", "ledger", "lock", "release", "free_now", "ledger_and_headroom",
]  # fmt: skip

State = Reservation.State
# `draining_reasons` reads these columns of a node.
DRAIN = ("node__name", "node__draining_at", "node__drain_reason")
IMAGES: Final = "workers.tasks.images.look"


def ledger(node: Node, usage: Mapping[str, Any] | None = None) -> LedgerView:
    """Return the ledger of the node; everything is zero when it is not onboarded."""
    row = Onboarding.objects.filter(node=node).first()
    return _view(node, row, usage, timezone.now())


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
    node: Node, usage: Mapping[str, Any] | None = None
) -> tuple[LedgerView, Headroom, frozenset[int], int] | None:
    """Return what is free now: ledger, machine, reserved ports, and the number of free ports. None when the node
    accepts no work."""
    row = offer_of(node)
    now = timezone.now()
    if row is None or away_reasons(node.pk, now) or draining_reasons(row.node):
        return None
    view, headroom = ledger_and_headroom(node, row, usage, now)
    held = frozenset(PortAllocator(node).held())
    return view, headroom, held, port_ranges(node, own=True).drawn.free_count(held)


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
    usage: Mapping[str, Any] | None = None,
) -> dict[str, Granted]:
    """Commit all `items` until `expires_at`, or commit none and raise Refusal with every reason.

    When sent again with the same allocation ids, return the earlier grants and renew their expiry.
    """
    duplicates = rules.duplicate_reasons(items)
    if duplicates:
        raise Refusal("bad_request", duplicates[0].message, reasons=duplicates)
    measured = _usage(node, usage)
    now = timezone.now()
    with transaction.atomic():
        row = lock(node)
        # The lock keeps other lines from appearing, so one look at them serves all that follows.
        names = [item.allocation_id for item in items]
        lines = list(Reservation.objects.filter(Q(node=node) | Q(allocation_id__in=names)))
        if any(_has_expired(line, now) for line in lines):
            _drop_expired(Reservation.objects.filter(node=node), now)
        known = not {line.allocation_id for line in lines}.isdisjoint(names)
        granted = _granted_before(node, deployment_id, items, expires_at) if known else {}
        rest = [item for item in items if item.allocation_id not in granted]
        if rest:
            if closed := away_reasons(node.pk, now) + draining_reasons(row.node):
                raise Shortage(closed)
            here = [line for line in lines if line.node_id == node.pk]
            view = _view(node, row, usage, now, making_room=True, lines=here)
            headroom = _headroom(view, measured)
            if view.kept_containers.disk_bytes:
                view, headroom = rules.resuming(view, headroom, kept_bytes(node, allocation_id__in=names))
            granted |= _grant(node, rest, view, headroom, deployment_id, owner, expires_at)
            if sum(item.resources.disk_bytes for item in rest) > view.free.disk_bytes - view.spare_bytes:
                wake(IMAGES, queue=node_queue(node.pk))  # it deletes unused images
        changed(f"node.{node.pk}")
    return granted


def _grant(
    node: Node,
    items: Sequence[LedgerItem],
    view: LedgerView,
    headroom: Headroom,
    deployment_id: str,
    owner: Identity,
    expires_at: datetime,
) -> dict[str, Granted]:
    reasons: list[Reason] = []
    shares: dict[str, Resources] = {}
    try:
        shares = rules.decide(view, items, headroom)
    except Shortage as shortage:
        reasons += shortage.reasons
    ports: dict[str, list[int]] = {item.allocation_id: [] for item in items}
    allocators = {own: PortAllocator(node, own=own, asker=owner) for own in {item.own for item in items}}
    # Static ports of all items first: a dynamic one must not take what another item names.
    for item in items:
        try:
            allocators[item.own].allocate_ports(item.allocation_id, item.static_ports)
            ports[item.allocation_id] += item.static_ports
        except Refusal as refusal:
            reasons += refusal.reasons or (Reason("ports", refusal.detail, path="ports"),)
    for item in items:
        if item.dynamic_ports and not reasons:
            try:
                ports[item.allocation_id] += allocators[item.own].allocate_random(
                    item.allocation_id, item.dynamic_ports, item.port_names
                )
            except Refusal as refusal:
                reasons += refusal.reasons or (Reason("ports", refusal.detail, path="ports"),)
    if reasons:
        raise Shortage(tuple(reasons))  # rolls back every port held above
    Reservation.objects.bulk_create(
        Reservation(
            node=node,
            owner=owner,
            deployment_id=deployment_id,
            allocation_id=item.allocation_id,
            cpu_centicores=shares[item.allocation_id].cpu_centicores,
            ram_bytes=shares[item.allocation_id].ram_bytes,
            disk_bytes=shares[item.allocation_id].disk_bytes,
            gpus=[gpu.document() for gpu in shares[item.allocation_id].gpus],
            expires_at=expires_at,
        )
        for item in items
    )
    return {name: Granted(shares[name], ports[name]) for name in shares}


def allocate(allocation_id: str, *, now: datetime | None = None) -> None:
    """Turn a commit into an allocation, which does not expire. Do nothing when it is one already.

    The caller, who knows the node, tells its open pages.
    """
    now = now or timezone.now()
    line = Reservation.objects.filter(allocation_id=allocation_id)
    if line.filter(state=State.COMMITTED, expires_at__gt=now).update(state=State.ALLOCATED, expires_at=None):
        return
    state = line.values_list("state", flat=True).first()
    if state == State.ALLOCATED:
        return
    why = "its commit has expired" if state else "nothing is committed for it"
    raise Refusal(
        "allocation_not_committed",
        f"allocation not committed: {allocation_id}: {why}",
        status=409,
        hint="commit it again",
    )


def release(allocation_ids: Iterable[str]) -> None:
    """Delete the lines and ports of these allocations, if they have any."""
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


def _has_expired(line: Reservation, now: datetime) -> bool:
    return line.state == State.COMMITTED and line.expires_at is not None and line.expires_at <= now


def _drop_expired(lines: Any, now: datetime) -> int:
    return _drop(lines.filter(state=State.COMMITTED, expires_at__lte=now))


def _drop(lines: Any, ports_of: Sequence[str] = ()) -> int:
    # Rows are locked in the same order everywhere, so that two transactions never wait for each other.
    found = list(lines.order_by("pk").select_for_update().values_list("pk", "allocation_id", "node_id"))
    names = {*ports_of, *(name for _, name, _ in found)}
    if names:
        PortReservation.objects.filter(allocation_id__in=names).delete()
    if found:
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
        if line.state == State.COMMITTED:
            Reservation.objects.filter(pk=line.pk).update(expires_at=expires_at)
    return granted


def over_set(node: Node, over_bytes: int) -> None:
    """Store how much memory the node's workloads use beyond their reservations."""
    Onboarding.objects.filter(node=node).exclude(over_ram_bytes=over_bytes).update(over_ram_bytes=over_bytes)


def _usage(node: Node, usage: Mapping[str, Any] | None) -> Usage | None:
    if usage is None:
        usage = usage_of(node)
    return Usage.parse(usage) if usage else None


def ledger_and_headroom(
    node: Node, row: Onboarding, usage: Mapping[str, Any] | None, now: datetime
) -> tuple[LedgerView, Headroom]:
    """Return what the ledger and the machine have free now. The room of unused images counts as free, because the
    node deletes them when it needs their room."""
    view = _view(node, row, usage, now, making_room=True)
    return view, _headroom(view, _usage(node, usage))


def _view(
    node: Node,
    row: Onboarding | None,
    usage: Mapping[str, Any] | None,
    now: datetime,
    *,
    making_room: bool = False,
    lines: Iterable[Reservation] | None = None,
) -> LedgerView:
    """Return the node's ledger. `lines` are its reservations, if the caller has read them."""
    amounts: dict[str, list[Resources]] = {State.COMMITTED: [], State.ALLOCATED: []}
    for line in Reservation.objects.filter(node=node) if lines is None else lines:
        # An expired commit counts as free even before the sweep deletes it.
        if not _has_expired(line, now):
            amounts[line.state].append(amount_of(line))
    if row is None:
        return rules.view_of(Resources(), [], [])
    busy, unused = images_held(node)
    spare = unused if making_room else 0
    view = rules.view_of(
        amount_of(row, node),
        amounts[State.COMMITTED],
        amounts[State.ALLOCATED],
        volumes_bytes=volumes_bytes(node),
        images_bytes=busy + unused - spare,
        kept_bytes=kept_bytes(node),
    )
    view = replace(view, spare_bytes=spare, over_ram_bytes=row.over_ram_bytes)
    return replace(view, used_by_others=_used_by_others(view, Usage.parse(usage))) if usage else view


def _used_by_others(view: LedgerView, usage: Usage) -> Resources:
    """Return what other programs use at least: the usage of the machine, less everything that is allocated."""
    used = usage.used()
    stored = view.stored_bytes + view.spare_bytes
    return Resources(
        max(0, used.cpu_centicores - view.allocated.cpu_centicores),
        max(0, used.ram_bytes - view.allocated.ram_bytes - view.over_ram_bytes),
        max(0, used.disk_bytes - view.allocated.disk_bytes - stored),
    )


def _headroom(view: LedgerView, usage: Usage | None) -> Headroom:
    """Return what the machine has free, less the commits that are not in use yet and the disk space that the site
    needs itself."""
    if usage is None:
        return Headroom()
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
    )
