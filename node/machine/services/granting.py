"""Writes the lines and ports of one commit. `ledger.commit` calls this under the node's lock."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from capabilities.models import Identity
from capabilities.rules.refusal import Reason, Refusal
from node.machine.rules.hardware import Usage
from node.machine.rules.ledger import Granted, LedgerItem
from node.machine.rules.resources import Shortage
from node.machine.rules.succession import Account, Claimant
from node.machine.services.balance import shares_of
from node.machine.services.ports import PortAllocator, ports_pass_on
from node.models import Node, Onboarding, Reservation
from node.wake import node_queue, wake

IMAGES: Final = "workers.tasks.images.look"


@dataclass(frozen=True, slots=True)
class Asked:
    """The items of a commit that have no line yet, with the account of their node."""

    node: Node
    owner: Identity
    account: Account
    claimant: Claimant
    items: Sequence[LedgerItem]


def grant(
    asked: Asked, row: Onboarding, usage: Usage | None, lines: Sequence[Reservation], expires_at: datetime
) -> dict[str, Granted]:
    """Add a line for each item to the node's `lines`. Raise Shortage with every reason; the caller then rolls back."""
    node, account, claimant = asked.node, asked.account, asked.claimant
    reasons: list[Reason] = []
    with _noting(reasons):
        shares, view = shares_of(node, row, account, usage, claimant, asked.items)
    ports = _ports(asked, reasons)
    if reasons:
        raise Shortage(tuple(reasons))
    numbers = {line.allocation_id: line.pk for line in lines}
    predecessors = sorted(one.deployment_id for one in account.lenders_for(claimant))
    Reservation.objects.bulk_create(
        Reservation(
            node=node,
            owner=asked.owner,
            deployment_id=claimant.holder.deployment_id,
            allocation_id=key,
            cpu_centicores=amount.cpu_centicores,
            ram_bytes=amount.ram_bytes,
            disk_bytes=amount.disk_bytes,
            gpus=[gpu.document() for gpu in amount.gpus],
            expires_at=expires_at,
            predecessors=predecessors,
            lenders=sorted(numbers[one] for one in lenders),
        )
        for key, (amount, lenders) in shares.items()
    )
    if account.apart_from(claimant):
        ports_pass_on([node.pk])
    if sum(item.resources.disk_bytes for item in asked.items) > view.free.disk_bytes - view.spare_bytes:
        wake(IMAGES, queue=node_queue(node.pk))  # it deletes unused images
    return {key: Granted(amount, ports[key], lenders) for key, (amount, lenders) in shares.items()}


def _ports(asked: Asked, reasons: list[Reason]) -> dict[str, list[int]]:
    """Reserve the ports of each item, static ones first, and add to `reasons` why that fails."""
    account, claimant = asked.account, asked.claimant
    yielding = (*account.of(account.apart_from(claimant)), *account.outdated(claimant))
    apart = frozenset(entry.allocation_id for entry in yielding)

    def allocator(item: LedgerItem) -> PortAllocator:
        return PortAllocator(asked.node, own=item.own, asker=asked.owner, apart=apart | item.shares)

    ports: dict[str, list[int]] = {item.allocation_id: [] for item in asked.items}
    # A dynamic port must not take what another item names, or had before.
    for item in (one for one in asked.items if one.static_ports):
        with _noting(reasons):
            allocator(item).allocate_ports(item.allocation_id, item.static_ports)
            ports[item.allocation_id] += item.static_ports
    # Items with the same names get the same numbers, unless they had different ones.
    drawn: dict[tuple[tuple[str, ...], tuple[int, ...]], Sequence[int]] = {}
    for item in sorted(asked.items, key=lambda one: not any(one.former_ports)):
        if item.dynamic_ports and not reasons:
            had = tuple(filter(None, item.former_ports))
            former = drawn.get((item.port_names, had), item.former_ports)
            with _noting(reasons):
                got = allocator(item).allocate_random(
                    item.allocation_id, item.dynamic_ports, item.port_names, former
                )
                ports[item.allocation_id] += got
                drawn[item.port_names, had] = drawn[item.port_names, ()] = got
    return ports


@contextmanager
def _noting(reasons: list[Reason]) -> Iterator[None]:
    try:
        yield
    except Refusal as refusal:
        reasons += refusal.reasons or (Reason("ports", refusal.detail, path="ports"),)
