"""Writes the resource and port reservations of one commit. The caller holds the node's ledger lock."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from capabilities.models import Identity
from capabilities.rules.refusal import Reason, Refusal
from node.machines.rules.hardware import MachineUsage
from node.machines.rules.ledger import LedgerGrant, LedgerItem
from node.machines.rules.resources import ShortageError
from node.machines.rules.succession import Claimant, LedgerAccount
from node.machines.services.balance import compute_capacity_shares
from node.machines.services.ports import PortAllocator, transfer_ports_to_heirs
from node.models import Node, Onboarding, Reservation
from node.wake import enqueue_on_commit, format_node_queue

IMAGES: Final = "workers.tasks.images.look"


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
