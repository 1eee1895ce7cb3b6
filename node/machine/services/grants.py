"""Writes the lines and ports of one commit. `ledger.commit` calls this under the node's lock."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from capabilities.models import Identity
from capabilities.rules.refusal import Reason, Refusal
from node.machine.rules.hardware import MachineUsage
from node.machine.rules.ledger import LedgerGrant, LedgerItem
from node.machine.rules.resources import ShortageError
from node.machine.rules.succession import Claimant, LedgerAccount
from node.machine.services.balance import compute_capacity_shares
from node.machine.services.ports import PortAllocator, transfer_ports_to_heirs
from node.models import Node, Onboarding, Reservation
from node.wake import enqueue_on_commit, format_node_queue

IMAGES: Final = "workers.tasks.images.look"


@dataclass(frozen=True, slots=True)
class PendingCommit:
    """The items of a commit that have no line yet, with the account of their node."""

    node: Node
    owner: Identity
    account: LedgerAccount
    claimant: Claimant
    items: Sequence[LedgerItem]


def write_reservations(
    pending: PendingCommit,
    row: Onboarding,
    usage: MachineUsage | None,
    lines: Sequence[Reservation],
    expires_at: datetime,
) -> dict[str, LedgerGrant]:
    """Add a line for each item to the node's `lines`.

    Raise ShortageError with every reason; the caller then rolls back.
    """
    node, account, claimant = pending.node, pending.account, pending.claimant
    reasons: list[Reason] = []
    with _collect_refusal_reasons(reasons):
        shares, view = compute_capacity_shares(node, row, account, usage, claimant, pending.items)
    ports = _reserve_ports(pending, reasons)
    if reasons:
        raise ShortageError(tuple(reasons))
    numbers = {line.allocation_id: line.pk for line in lines}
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
            lenders=sorted(numbers[lender] for lender in lenders),
        )
        for key, (amount, lenders) in shares.items()
    )
    if account.list_never_concurrent(claimant):
        transfer_ports_to_heirs([node.pk])
    if sum(item.resources.disk_bytes for item in pending.items) > view.free.disk_bytes - view.spare_bytes:
        enqueue_on_commit(IMAGES, queue=format_node_queue(node.pk))  # it deletes unused images
    return {key: LedgerGrant(amount, ports[key], lenders) for key, (amount, lenders) in shares.items()}


def _reserve_ports(pending: PendingCommit, reasons: list[Reason]) -> dict[str, list[int]]:
    """Reserve the ports of each item, static ones first, and add to `reasons` why that fails."""
    account, claimant = pending.account, pending.claimant
    yielding = (
        *account.list_entries(account.list_never_concurrent(claimant)),
        *account.list_outdated_entries(claimant),
    )
    apart = frozenset(entry.allocation_id for entry in yielding)

    def build_allocator(item: LedgerItem) -> PortAllocator:
        return PortAllocator(pending.node, own=item.own, asker=pending.owner, apart=apart | item.shares)

    ports: dict[str, list[int]] = {item.allocation_id: [] for item in pending.items}
    # A dynamic port must not take what another item names, or had before.
    for item in (ledger_item for ledger_item in pending.items if ledger_item.static_ports):
        with _collect_refusal_reasons(reasons):
            build_allocator(item).allocate_ports(item.allocation_id, item.static_ports)
            ports[item.allocation_id] += item.static_ports
    # Items with the same names get the same numbers, unless they had different ones.
    drawn: dict[tuple[tuple[str, ...], tuple[int, ...]], Sequence[int]] = {}
    for item in sorted(pending.items, key=lambda ledger_item: not any(ledger_item.former_ports)):
        if item.dynamic_ports and not reasons:
            previous_ports = tuple(filter(None, item.former_ports))
            former = drawn.get((item.port_names, previous_ports), item.former_ports)
            with _collect_refusal_reasons(reasons):
                chosen_ports = build_allocator(item).allocate_random(
                    item.allocation_id, item.dynamic_ports, item.port_names, former
                )
                ports[item.allocation_id] += chosen_ports
                drawn[item.port_names, previous_ports] = drawn[item.port_names, ()] = chosen_ports
    return ports


@contextmanager
def _collect_refusal_reasons(reasons: list[Reason]) -> Iterator[None]:
    try:
        yield
    except Refusal as refusal:
        reasons += refusal.reasons or (Reason("ports", refusal.detail, path="ports"),)
