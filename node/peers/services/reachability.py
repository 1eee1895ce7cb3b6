"""Checks the connection to other sites in both directions.

A site that answers may still be unable to call this one, and a lender has to do that to fetch a job's files. So this
site asks it for a callback.
"""

import logging
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.limits.buckets import SharedBuckets
from capabilities.rules.refusal import Refusal
from capabilities.token.rules.chains import implies
from node.models import Peer
from node.peers.rules.delivery import RefusedThere
from node.peers.rules.invitations import POOL
from node.peers.rules.reachability import (
    ConnectionProblem,
    SitePair,
    explain_incoming_failure,
    explain_outgoing_failure,
)
from node.peers.selectors.agreements import load_peer_agreements
from node.peers.services import hello
from node.peers.services.endpoint import load_endpoint_settings
from node.peers.services.sending import PeerRequest, ask_many, build_peer_destination, invoke_peer

logger = logging.getLogger(__name__)
CALLBACK: Final = "/public/callback"
# Enough to survive a lost packet, but a closed port does not make the caller wait for the whole timeout.
ROUNDS: Final = 3
# A callback occupies a thread of the web process for seconds. One bucket for each site, and one for all.
CALLBACKS_OF_SITE: Final = SharedBuckets("callbacks-of-site", per_s=0.1, burst=4)
ALL_CALLBACKS: Final = SharedBuckets("callbacks", per_s=0.5, burst=8)


@dataclass(frozen=True, slots=True)
class ConnectionCheck:
    """Whether this site reaches `peer`, and whether that site reaches this one; None if that is not known."""

    peer: Peer
    outgoing: bool
    incoming: bool | None = None
    problem: ConnectionProblem | None = None


def call_back(did: str) -> bool:
    """Return whether this site can reach the known site that asks. Raise Refusal for other callers, or too many calls.

    Only the addresses that a hello would use are tried. The reason of a failure stays here, because it describes this
    site's network.
    """
    peer = Peer.objects.filter(did=did).first()
    if peer is None:
        raise Refusal("not_a_site", "only a site that this one knows can be called back", status=409)
    if CALLBACKS_OF_SITE.spend(did, needs=1) is None or ALL_CALLBACKS.spend(needs=1) is None:
        raise Refusal("rate_limit_exceeded", "too many callbacks", status=429, hint="ask again in a minute")
    try:
        to = build_peer_destination(peer)
        invoke_peer(to, hello.HELLO, None, timeout_s=NUMBERS.peer_check_s, rounds=ROUNDS)
    except Refusal as refusal:
        logger.info("calling %s back: %s", peer, refusal.detail)
        return isinstance(refusal, RefusedThere) and bool(refusal.members["signed"])
    return True


def list_pooled_peers() -> list[Peer]:
    """Return the sites that lend to this one or borrow from it, unless they are blocked."""
    pairs = _build_site_pairs(Peer.objects.filter(blocked_at=None))
    return [peer for peer, pair in pairs.items() if pair.lends_to_us or pair.borrows_from_us]


def check_connections(peers: Sequence[Peer]) -> list[ConnectionCheck]:
    """Try both directions to each site. The sites that do not answer cost their timeout only once together."""
    failures: dict[Peer, Refusal] = {}
    pings = {PeerRequest(peer, hello.HELLO, rounds=ROUNDS): peer for peer in peers}
    for request, response in ask_many(list(pings), timeout_s=NUMBERS.peer_check_s):
        if isinstance(response, Refusal):
            failures[pings[request]] = response
    for peer in peers:
        if peer not in failures:
            try:
                # The site must know this one's current addresses and endpoint before it calls back.
                hello.greet_peer(peer)
            except Refusal as refusal:
                failures[peer] = refusal
    callbacks = _request_callbacks(peer for peer in peers if peer not in failures)
    return [
        ConnectionCheck(peer, outgoing=False, problem=explain_outgoing_failure(pair, failures[peer]))
        if peer in failures
        else _judge_incoming(peer, pair, callbacks.get(peer))
        for peer, pair in _build_site_pairs(peers).items()
    ]


def _request_callbacks(peers: Iterable[Peer]) -> dict[Peer, bool]:
    """Return whether each site has reached this one. A site that has not tried is left out."""
    requests = {PeerRequest(peer, CALLBACK, rounds=1): peer for peer in peers}
    outcomes = {}
    for request, response in ask_many(list(requests), timeout_s=2 * NUMBERS.peer_check_s):
        if isinstance(response, Refusal):
            logger.info("%s has not called back: %s", requests[request], response.detail)
        elif isinstance(response.payload, dict) and isinstance(response.payload.get("Reached"), bool):
            outcomes[requests[request]] = response.payload["Reached"]
    return outcomes


def _judge_incoming(peer: Peer, pair: SitePair, was_called_back: bool | None) -> ConnectionCheck:
    problem = explain_incoming_failure(pair) if was_called_back is False else None
    return ConnectionCheck(peer, outgoing=True, incoming=was_called_back, problem=problem)


def _build_site_pairs(peers: Iterable[Peer]) -> dict[Peer, SitePair]:
    agreements, own_mode = load_peer_agreements(), load_endpoint_settings().mode

    def may_pool(peer: Peer, side: str) -> bool:
        return any(implies(path, POOL) for path, _ in agreements.get(peer.did, {}).get(side, ()))

    return {
        peer: SitePair(
            str(peer),
            own_mode,
            has_endpoint=bool(peer.endpoint_key),
            lends_to_us=may_pool(peer, "we"),
            borrows_from_us=may_pool(peer, "they"),
        )
        for peer in peers
    }
