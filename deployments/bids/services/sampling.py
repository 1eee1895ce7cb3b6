"""Bid requests to a large network: publish the waves by gossip, and count the answers.

The lot of a site depends on its DID and on the request, which its ensemble and round identify.
"""

from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from capabilities.config.numbers import NUMBERS
from capabilities.limits.buckets import SharedBuckets
from capabilities.rules.refusal import Refusal
from deployments.bids.rules.sampling import BidTally, Wave, entitled
from deployments.bids.services.rounds import REQUEST
from deployments.models import Bid, BidRequest
from node.actors.actor import get_local_actor
from node.actors.rules.handle import EMPTY
from node.models import Peer
from node.outside import OUTSIDE
from node.p2p.admission import DEPLOYMENT
from node.peers.services.host import is_p2p_host_up

# Other sites drop messages of an author who publishes more than this.
_OWN = SharedBuckets("bid-waves", NUMBERS.gossip_author_per_s, NUMBERS.gossip_author_burst)


def format_lot_key(ensemble_id: str, nonce: int) -> str:
    """Return the id of a bid request for `lot`."""
    return f"{ensemble_id}:{nonce}"


def format_request_lot_key(request: BidRequest) -> str:
    """Return the id of a stored bid request for `lot`."""
    return format_lot_key(request.ensemble_id, request.round)


def list_unpinned_nodes(request: BidRequest) -> list[str]:
    """Return the ensemble nodes that any site may bid for: those that are not pinned."""
    return [item["V1"]["NodeID"] for item in request.request["Request"] if not item["V1"].get("Peer")]


def publish_wave(request: BidRequest, wave: Wave, now: datetime) -> bool:
    """Publish a wave of a bid request by gossip; return False if that is not possible now."""
    names = set(list_unpinned_nodes(request))
    if not names or OUTSIDE.network is None or not is_p2p_host_up() or _OWN.spend(needs=1) is None:
        return False
    entries = [item for item in request.request["Request"] if item["V1"]["NodeID"] in names]
    payload = request.request | {"Request": entries, "Sample": wave.document()}
    left_s = (request.closes_at - now).total_seconds() if request.closes_at else NUMBERS.bid_window_s
    if left_s <= 0:
        return False
    message = get_local_actor().compose(EMPTY, REQUEST, payload, topic=DEPLOYMENT, timeout_s=left_s)
    # Store the wave first: an answer may arrive before `publish` returns.
    request.gossip = wave.document()
    BidRequest.objects.filter(pk=request.pk).update(gossip=request.gossip)
    try:
        OUTSIDE.network.publish(DEPLOYMENT, message.to_json(), min(left_s, NUMBERS.p2p_publish_wait_s))
    except Refusal:
        return False
    return True


def recount_tally(tally: BidTally, request: BidRequest) -> BidTally:
    """Return the tally with its number of good bids: those for the ensemble node that has fewest."""
    offers: dict[str, set[Any]] = {name: set() for name in list_unpinned_nodes(request)}
    rows = request.bids.filter(verdict=Bid.Verdict.OFFERED, ensemble_node__in=offers)
    for name, node in rows.values_list("ensemble_node", "node_id"):
        offers[name].add(node)
    good = min((len(nodes) for nodes in offers.values()), default=tally.wanted)
    return replace(tally, good=good)


def lacks_bids(request: BidRequest) -> bool:
    """Return whether an ensemble node that is not pinned has no bid yet."""
    offered = request.bids.filter(verdict=Bid.Verdict.OFFERED).values_list("ensemble_node", flat=True)
    return bool(set(list_unpinned_nodes(request)) - set(offered))


def list_responding_sites(request: BidRequest) -> set[str]:
    """Return the DIDs of the other sites that have answered a bid request."""
    return set(request.bids.exclude(node__site="").values_list("node__site", flat=True))


def record_sampled_sites(request: BidRequest, sampled_sites: Iterable[str]) -> None:
    """Store which sites were asked, and note those that have not answered."""
    responders = list_responding_sites(request)
    row = BidRequest.objects.get(pk=request.pk)
    row.asked = sorted({*sampled_sites, *responders})
    row.unanswered = {did: reason for did, reason in row.unanswered.items() if did not in responders}
    for did in set(row.asked) - responders:
        row.unanswered.setdefault(did, "it has not answered")
    row.save(update_fields=["asked", "unanswered"])


def explain_unsolicited_bid(request: BidRequest, peer: Peer) -> str:
    """Return why a bid of a site that was not asked directly does not count; empty if it counts."""
    if not request.gossip:
        return "this site was not asked"
    if peer.blocked_at is not None:
        return "this site is blocked"
    return entitled(
        format_request_lot_key(request),
        peer.did,
        Wave.parse(request.gossip),
        known_since=peer.since.timestamp(),
        asked_at=request.created_at.timestamp(),
    )


def compute_wave_deadline(request: BidRequest, wave: Wave, now: datetime) -> datetime:
    """Return until when to wait for a wave's answers: for the last wave, nearly until the window closes."""
    closes_at = request.closes_at or now
    if wave.rate >= 1.0:
        return now + (closes_at - now) * 0.9
    return min(now + timedelta(seconds=NUMBERS.sample_wave_s), closes_at)
