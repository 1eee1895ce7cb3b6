"""Whether a provider keeps its bids. A bid binds once, and only for exactly what it was made for."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from capabilities.models import Identity
from capabilities.rules.refusal import Reason, Refusal
from deployments.lifecycle.version.selectors import ensembles_of
from deployments.models import Allocation, Bid, BidRequest, Deployment
from deployments.placement.bids.rules.request import Requested
from deployments.placement.bids.services.bidding import offers
from deployments.placement.bids.services.locks import bid_unlock
from deployments.placement.bids.services.predecessors import claimant_of
from deployments.placement.queue.services.queue import ahead_of
from deployments.remote.lending.pauses import find_refusal_reason, list_pauses_for
from deployments.remote.services.received_requests import RECEIVED
from deployments.rules.demand import Demand
from deployments.rules.reasons import sentence
from deployments.services.confinement import refuse_forbidden
from deployments.spec.ensemble.model import Ensemble
from deployments.spec.ensemble.parts import part_of
from node.firewall.decline_reasons import list_firewall_decline_reasons
from node.models import Node
from node.pages.live import publish_live_update
from node.selectors import host_node

# The ledger checks these itself. It knows that an instance's kept container, and the ports of jobs, are special.
LEFT_TO_THE_LEDGER = ("disk", "ports", "machine.disk")


@dataclass(frozen=True, slots=True)
class Chosen:
    """The bids that an orchestrator has chosen in a round: the peer id for each ensemble node."""

    ensemble_id: str
    nonce: int
    peers: Mapping[str, str]


def bids_take(
    invoker: Identity, chosen: Chosen, ensemble: Ensemble, now: datetime
) -> tuple[dict[str, Bid], BidRequest]:
    """Return this site's bid for each ensemble node, and the request that they answer.

    Raise Refusal `no_bid` (also for a bid that was used), `bid_expired`, `not_as_bid` or `confinement`.
    A pause of lending also withdraws the bids that were made before it.
    """
    pauses = list_pauses_for(invoker, now)
    request = BidRequest.objects.filter(
        site=invoker.did, ensemble_id=chosen.ensemble_id, round=chosen.nonce
    ).first()
    bids = _bid_for(request, chosen, ensemble, now)
    providers = {name: bid.node for name, bid in bids.items()}
    assert request is not None  # there are bids
    for node in set(providers.values()):
        # Each node checks only its own part, against what its owner allows.
        part = part_of(ensemble, [name for name, has in providers.items() if has == node])
        needs_gpu = any(spec.resources.gpus for spec in part.allocations.values())
        if paused := find_refusal_reason(pauses, node, now, needs_gpu=needs_gpu):
            raise Refusal("declined", paused.message, status=409, hint=paused.hint, reasons=(paused,))
        refuse_forbidden(part, node, invoker)
        # The firewall may have failed since the bid.
        executors = [(one.executor, f"allocations.{name}.executor") for name, one in part.allocations.items()]
        if reasons := tuple(
            list_firewall_decline_reasons(node, invoker, executors, sealed=bool(part.egress))
        ):
            raise Refusal("declined", reasons[0].message, status=409, hint=reasons[0].hint, reasons=reasons)
    bid_unlock(invoker, chosen.ensemble_id)
    _bids_taken(request, providers)
    return bids, request


def refuse_declined(invoker: Identity, deployment: Deployment, rows: Sequence[Allocation]) -> None:
    """Raise Refusal if the nodes of ended instances would not bid for them now."""
    for node in {row.node for row in rows}:
        for ensemble in ensembles_of(row for row in rows if row.node == node):
            requested = replace(Requested.of(ensemble), claimant=claimant_of(deployment))
            parts = tuple(part for one in requested.nodes for part in one.parts)
            ahead = ahead_of(host_node(), Demand(parts), owner=None)
            ahead = ahead if node == host_node() else ahead.get_for_node(node)
            for lines in offers(node, requested, None, owner=invoker, ahead=ahead).values():
                if reasons := [one for one in lines if not one["check"].startswith(LEFT_TO_THE_LEDGER)]:
                    raise Refusal("declined", sentence(reasons[0]), status=409)


def _bid_for(request: BidRequest | None, chosen: Chosen, ensemble: Ensemble, now: datetime) -> dict[str, Bid]:
    """Return this site's bid for each ensemble node; raise Refusal unless it is valid, and for exactly that."""
    rows = request.bids.select_related("node__identity") if request else ()
    bids = {(row.ensemble_node, row.node.peer_id): row for row in rows}
    listed = request.request["Request"] if request else ()
    answered = {str(one["NodeID"])[:255]: one for one in (item["V1"] for item in listed)}
    requested = {node.name: node.document() for node in Requested.of(ensemble, list(chosen.peers)).nodes}
    found = {}
    for name, peer_id in chosen.peers.items():
        bid = bids.get((name, peer_id))
        if bid is None or bid.verdict != Bid.Verdict.OFFERED:
            raise Refusal(
                "no_bid",
                f"no bid for {name} of ensemble {chosen.ensemble_id[:8]} in round {chosen.nonce}",
                status=409,
                hint="ask for bids first: /dms/deployment/request",
                reasons=(Reason("bid", f"{peer_id} has not bid for {name}", f"nodes.{name}"),),
            )
        if bid.valid_until is not None and bid.valid_until <= now:
            raise Refusal(
                "bid_expired",
                f"the bid for {name} was valid until {bid.valid_until:%H:%M:%S} UTC",
                status=409,
                hint="ask for bids again",
            )
        differing = [key for key in _BINDING if requested[name][key] != answered[name].get(key)]
        if differing:
            raise Refusal(
                "not_as_bid",
                f"{name} differs from what was bid for: {', '.join(differing)}",
                status=409,
                hint="commit exactly what the bid request asked for, or ask for new bids",
                reasons=tuple(
                    Reason(
                        "bid",
                        f"{key} differs",
                        f"nodes.{name}.{key}",
                        needed=str(answered[name].get(key))[:200],
                        available=str(requested[name][key])[:200],
                    )
                    for key in differing
                ),
            )
        found[name] = bid
    return found


def _bids_taken(request: BidRequest, providers: Mapping[str, Node]) -> None:
    """Store which of this site's bids in the round won and which lost."""
    for row in request.bids.filter(verdict=Bid.Verdict.OFFERED):
        taken = row.ensemble_node in providers and providers[row.ensemble_node].pk == row.node_id
        Bid.objects.filter(pk=row.pk).update(verdict=Bid.Verdict.WON if taken else Bid.Verdict.LOST)
    publish_live_update(RECEIVED)


# The members of a bid request that a commit must repeat exactly; pins and locations only mattered for the choice.
_BINDING = ("Executors", "Resources", "PublicPorts", "GeneralRequirements", "Parts")
