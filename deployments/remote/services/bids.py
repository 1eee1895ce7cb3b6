"""Whether a provider keeps its bids. A bid binds once, and only for exactly what it was made for."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from capabilities.models import Identity
from capabilities.rules.refusal import Reason, Refusal
from deployments.allowances.services import require_allowed_options
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.services.bidding import offers
from deployments.bids.services.locks import release_bid_reservations
from deployments.bids.services.predecessors import build_deployment_claimant
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parts import extract_ensemble_part
from deployments.lending.pauses import find_refusal_reason, list_pauses_for_owner
from deployments.models import Allocation, Bid, BidRequest, Deployment
from deployments.queue.services.queue import compute_queue_ahead
from deployments.remote.services.received_requests import RECEIVED_REQUESTS_GROUP
from deployments.rules.demand import Demand
from deployments.rules.reasons import describe_reason, sort_reasons
from deployments.versions.selectors import load_instance_ensembles
from node.firewall.decline_reasons import list_firewall_decline_reasons
from node.models import Node
from node.pages.live import publish_live_update
from node.selectors import host_node

# The ledger checks these itself. It knows that an instance's kept container, and the ports of jobs, are special.
LEFT_TO_THE_LEDGER = ("disk", "ports", "machine.disk")


@dataclass(frozen=True, slots=True)
class ChosenBids:
    """The bids that an orchestrator has chosen in a round: the peer id for each ensemble node."""

    ensemble_id: str
    nonce: int
    peers: Mapping[str, str]


def redeem_bids(
    invoker: Identity, chosen: ChosenBids, ensemble: Ensemble, now: datetime
) -> tuple[dict[str, Bid], BidRequest]:
    """Return this site's bid for each ensemble node, and the request that they answer.

    Raise Refusal `no_bid` (also for a bid that was used), `bid_expired`, `not_as_bid` or `confinement`.
    A pause of lending also withdraws the bids that were made before it.
    """
    pauses = list_pauses_for_owner(invoker, now)
    request = BidRequest.objects.filter(
        site=invoker.did, ensemble_id=chosen.ensemble_id, round=chosen.nonce
    ).first()
    bids = _get_valid_bids(request, chosen, ensemble, now)
    providers = {name: bid.node for name, bid in bids.items()}
    assert request is not None  # there are bids
    for node in set(providers.values()):
        # Each node checks only its own part, against what its owner allows.
        part = extract_ensemble_part(
            ensemble, [name for name, provider in providers.items() if provider == node]
        )
        needs_gpu = any(spec.resources.gpus for spec in part.allocations.values())
        if paused := find_refusal_reason(pauses, node, now, needs_gpu=needs_gpu):
            raise Refusal("declined", paused.message, status=409, hint=paused.hint, reasons=(paused,))
        require_allowed_options(part, node, invoker)
        # The firewall may have failed since the bid.
        executors = [
            (spec.executor, f"allocations.{name}.executor") for name, spec in part.allocations.items()
        ]
        if reasons := tuple(
            list_firewall_decline_reasons(node, invoker, executors, sealed=bool(part.egress))
        ):
            raise Refusal("declined", reasons[0].message, status=409, hint=reasons[0].hint, reasons=reasons)
    release_bid_reservations(invoker, chosen.ensemble_id)
    _record_bid_verdicts(request, providers)
    return bids, request


def require_would_bid(invoker: Identity, deployment: Deployment, rows: Sequence[Allocation]) -> None:
    """Raise Refusal if the nodes of ended instances would not bid for them now."""
    for node in {row.node for row in rows}:
        for ensemble in load_instance_ensembles(row for row in rows if row.node == node):
            requested = replace(
                RequestedEnsemble.from_ensemble(ensemble), claimant=build_deployment_claimant(deployment)
            )
            parts = tuple(part for requested_node in requested.nodes for part in requested_node.parts)
            ahead = compute_queue_ahead(host_node(), Demand(parts))
            ahead = ahead if node == host_node() else ahead.get_for_node(node)
            for lines in offers(node, requested, None, owner=invoker, ahead=ahead).values():
                if reasons := [line for line in lines if not line["check"].startswith(LEFT_TO_THE_LEDGER)]:
                    raise Refusal("declined", describe_reason(sort_reasons(reasons)[0]), status=409)


def _get_valid_bids(
    request: BidRequest | None, chosen: ChosenBids, ensemble: Ensemble, now: datetime
) -> dict[str, Bid]:
    """Return this site's bid for each ensemble node; raise Refusal unless it is valid, and for exactly that."""
    rows = request.bids.select_related("node__identity") if request else ()
    bids = {(row.ensemble_node, row.node.peer_id): row for row in rows}
    entries = request.request["Request"] if request else ()
    original = {str(body["NodeID"])[:255]: body for body in (entry["V1"] for entry in entries)}
    requested = {
        node.name: node.document()
        for node in RequestedEnsemble.from_ensemble(ensemble, list(chosen.peers)).nodes
    }
    valid = {}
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
        differing = [key for key in _BINDING if requested[name][key] != original[name].get(key)]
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
                        needed=str(original[name].get(key))[:200],
                        available=str(requested[name][key])[:200],
                    )
                    for key in differing
                ),
            )
        valid[name] = bid
    return valid


def _record_bid_verdicts(request: BidRequest, providers: Mapping[str, Node]) -> None:
    """Store which of this site's bids in the round won and which lost."""
    for row in request.bids.filter(verdict=Bid.Verdict.OFFERED):
        taken = row.ensemble_node in providers and providers[row.ensemble_node].pk == row.node_id
        Bid.objects.filter(pk=row.pk).update(verdict=Bid.Verdict.WON if taken else Bid.Verdict.LOST)
    publish_live_update(RECEIVED_REQUESTS_GROUP)


# The members of a bid request that a commit must repeat exactly; pins and locations only mattered for the choice.
_BINDING = ("Executors", "Resources", "PublicPorts", "GeneralRequirements", "Parts")
