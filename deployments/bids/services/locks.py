"""Resources that a node reserves for a bid until the bid expires (preference `lock_bids`).

This is lockCapability of the original, for bids. A lock is a line of the ledger like a commit, so it is counted and
shown in the same way. It ends when the bid is committed, when the orchestrator asks for the same ensemble again, or
when it expires.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta

from capabilities.models import Identity
from capabilities.rules.refusal import Reason
from deployments.bids.rules.request import RequestedNode
from deployments.models import BidRequest
from node.machines.rules.resources import ShortageError
from node.machines.rules.succession import NO_PREDECESSORS, Predecessors
from node.machines.services.ledger import LedgerItem, commit, lock_all_ledgers, release_reservations
from node.models import Node, Reservation

# The id of an allocation begins with its ensemble's id, so it never begins like this.
PREFIX = "bid:"


def get_bid_lock_s(node: Node) -> float | None:
    """Return for how many seconds the node reserves resources for its bids; None when it reserves nothing."""
    value = node.preferences.get("lock_bids")
    return float(value) if value else None


def reserve_for_bid(
    node: Node,
    request: BidRequest,
    requested_nodes: Sequence[RequestedNode],
    owner: Identity,
    now: datetime,
    predecessors: Predecessors = NO_PREDECESSORS,
) -> tuple[Reason, ...]:
    """Reserve what these ensemble nodes need, or nothing; return the reasons if it is not free."""
    locked_s = get_bid_lock_s(node)
    if locked_s is None or not requested_nodes:
        return ()
    items = []
    for requested_node in requested_nodes:
        name = f"{PREFIX}{request.ensemble_id}:{request.round}:{node.pk}:{requested_node.name}"
        for number, part in enumerate(requested_node.parts):
            ports, dynamic = (
                (tuple(requested_node.static_ports), requested_node.dynamic_ports) if number == 0 else ((), 0)
            )
            items.append(LedgerItem(f"{name}:{number}", part, ports, dynamic))
    try:
        commit(
            node,
            deployment_id=request.ensemble_id,
            owner=owner,
            items=items,
            expires_at=now + timedelta(seconds=locked_s),
            predecessors=predecessors,
        )
    except ShortageError as shortage:
        return shortage.reasons
    return ()


def release_bid_reservations(owner: Identity, ensemble_id: str) -> None:
    """Release what is reserved for an orchestrator's bids for this ensemble. Call it before new promises to them."""
    rows = Reservation.objects.filter(
        owner=owner, deployment_id=ensemble_id, allocation_id__startswith=PREFIX
    )
    if rows.exists() or Node.objects.filter(preferences__has_key="lock_bids").exists():
        lock_all_ledgers()  # before their lines, or this could deadlock with a commit
    if ids := list(rows.values_list("allocation_id", flat=True)):
        release_reservations(ids)
