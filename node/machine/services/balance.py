"""The sums of a node's ledger, and what ledger and machine have free for one deployment. Nothing is written here."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from capabilities.config.numbers import NUMBERS
from capabilities.rules.snapshot import read_once
from node.image.services import images_held
from node.machine.rules.gpu_state import NO_FAULTS, find_gpu_states
from node.machine.rules.hardware import Usage, UsageDocument
from node.machine.rules.ledger import Headroom, LedgerItem, LedgerView, decide, resuming, view_of
from node.machine.rules.lending import Lending, Share
from node.machine.rules.resources import Gpu, Resources
from node.machine.rules.succession import ANYBODY, Account, Claimant, Entry, Holder, after_end, excess
from node.machine.services.hardware import usage_of
from node.machine.services.kept import kept_bytes
from node.models import Node, Onboarding, Reservation
from node.selectors import amount_of
from node.volume.services import charges_on, volumes_bytes


@dataclass(frozen=True, slots=True)
class Balance:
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


def account_of(lines: Iterable[Reservation], now: datetime) -> Account:
    """Return the account of one node's lines. An expired commit counts as free even before the sweep deletes it."""
    valid = [line for line in lines if not has_expired(line, now)]
    keys = {line.pk: line.allocation_id for line in valid}
    return Account(
        Entry(
            line.allocation_id,
            Holder(line.owner_id, line.deployment_id),
            amount_of(line),
            line.state == Reservation.State.ALLOCATED,
            tuple(line.predecessors),
            frozenset(keys[pk] for pk in line.lenders if pk in keys),
        )
        for line in valid
    )


def account_on(node: Node, now: datetime) -> Account:
    """Return the account of the node."""
    return account_of(Reservation.objects.filter(node=node), now)


def measured_on(node: Node, usage: UsageDocument | None) -> Usage | None:
    """Return the given usage of the machine, or else its last known one."""
    if usage is None:
        usage = usage_of(node)
    return Usage.parse(usage) if usage else None


def balance(
    node: Node, row: Onboarding, account: Account, usage: Usage | None, claimant: Claimant = ANYBODY
) -> Balance:
    """Return what is free for the claimant. The room of unused images counts as free, because the node deletes them
    when it needs their room."""
    outdated = account.outdated(claimant)
    apart, lent = (
        account.of(account.apart_from(claimant)),
        account.of(account.lenders_for(claimant)) + outdated,
    )
    # The data that the lenders wrote to volumes is part of their lines now, and stays when these end.
    charges = charges_on(node) if lent else {}
    stays = sum(min(charges.get(entry.allocation_id, 0), entry.amount.disk_bytes) for entry in lent)
    view = view_from(node, row, account.beside(claimant), making_room=True, more_volumes_bytes=stays)
    # The view leaves out the claimant's predecessors. Their load must not be taken for that of the owner.
    headroom = _headroom(view, usage, account.list_gpus(), row.gpu_faults)
    headroom = after_end(headroom, lent, claimant.predecessors.in_use)
    return Balance(view, headroom, frozenset(entry.allocation_id for entry in apart + outdated))


def shares_of(
    node: Node,
    row: Onboarding,
    account: Account,
    usage: Usage | None,
    claimant: Claimant,
    items: Sequence[LedgerItem],
) -> tuple[dict[str, Share], LedgerView]:
    """Return the share of each item, and the ledger without them. Raise Shortage if one does not fit."""
    outdated, before = account.lendable(claimant), claimant.predecessors

    def free_without(keys: frozenset[str]) -> tuple[LedgerView, Headroom]:
        free = balance(node, row, account, usage, Claimant(claimant.holder, replace(before, outdated=keys)))
        if not free.view.kept_containers.disk_bytes:
            return free.view, free.headroom
        own_bytes = kept_bytes(node, allocation_id__in=[item.allocation_id for item in items])
        return resuming(free.view, free.headroom, own_bytes)

    view, headroom = free_without(outdated)
    shares = {key: Share(amount, outdated) for key, amount in decide(view, items, headroom).items()}
    if outdated:
        view, headroom = free_without(frozenset())
        lending = Lending(view, headroom, account.entries[claimant.holder], before.in_use, charges_on(node))
        shares = lending.share_out(items, outdated) or shares
    return shares, view


def view_from(
    node: Node, row: Onboarding, account: Account, *, making_room: bool = False, more_volumes_bytes: int = 0
) -> LedgerView:
    """Return the node's ledger. Of a successor, only what exceeds the room of its lenders counts as committed."""
    (busy, unused), in_volumes, in_containers = _stored_bytes(node)
    spare = unused if making_room else 0
    allocated = account.allocated()
    view = view_of(
        amount_of(row, node),
        [excess(account.held(), allocated)],
        [allocated],
        volumes_bytes=in_volumes + more_volumes_bytes,
        images_bytes=busy + unused - spare,
        kept_bytes=in_containers,
    )
    return replace(
        view, spare_bytes=spare, over_ram_bytes=row.over_ram_bytes, hardware=Resources.parse(node.hardware)
    )


@read_once
def _stored_bytes(node: Node) -> tuple[tuple[int, int], int, int]:
    return images_held(node), volumes_bytes(node), kept_bytes(node)


def used_by_others(view: LedgerView, usage: Usage) -> Resources:
    """Return what other programs use at least: the usage of the machine, less everything that is allocated."""
    used = usage.used()
    stored = view.stored_bytes + view.spare_bytes
    return Resources(
        max(0, used.cpu_centicores - view.allocated.cpu_centicores),
        max(0, used.ram_bytes - view.allocated.ram_bytes - view.over_ram_bytes),
        max(0, used.disk_bytes - view.allocated.disk_bytes - stored),
    )


def _headroom(
    view: LedgerView, usage: Usage | None, held: Iterable[Gpu] = (), faults: Mapping[str, str] = NO_FAULTS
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
