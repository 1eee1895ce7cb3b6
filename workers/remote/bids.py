"""Asks other sites for bids: all of them when they are few, else in waves.

Up to `bid_unicast_max` sites are asked directly. For more, the bid request goes out by gossip, and the sites that its
wave draws answer. Without gossip the drawn sites are asked directly, and so are late sites of the first wave. In later
waves only sites that can bid answer, because there would be as many refusals as sites.

Some sites accept this one because of a third site. Nobody knows which, so they hear of a bid request only when no other
site bids, also in waves.
"""

import logging
import time
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace

from django.db import DatabaseError, close_old_connections
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.bids.rules.sampling import EVERYBODY, BidTally, Wave, plan_next_wave, start_tally
from deployments.bids.services import rounds, sampling
from deployments.bids.services.predecessors import list_sites_with_predecessors
from deployments.bids.services.rounds import BID_LATE, BID_OFFLINE, wait_for_responses
from deployments.models import BidRequest
from deployments.placement.choice import has_sufficient_bids
from node.logger.rules.context import wrap_with_current_context
from node.models import Peer
from node.peers.rules.delivery import Unreachable
from node.peers.selectors.machines import map_peer_signing_keys
from node.peers.services import host
from node.peers.services.sending import build_peer_destination, invoke_peer
from node.workers.stopping import raise_if_stopping, sleep_unless_stopping

logger = logging.getLogger(__name__)
POLL_S = 0.05
BID_NOT_REQUESTED = "this site was too busy to ask it in time"
EVERYONE = Wave(0, 0.0, EVERYBODY)


def collect_remote_bids(
    request: BidRequest, peers: Sequence[Peer], request_bids: Callable[[BidRequest, Peer], None] | None = None
) -> None:
    """Collect the bids of a round, until there are enough, all sites have answered, or its time is over.

    `request_bids`: asks one site and stores its answer.
    """
    request_bids = wrap_with_current_context(request_bids or request_bids_from_site)
    if len(peers) > NUMBERS.bid_unicast_max:
        _request_in_waves(request, peers, request_bids)
        return
    _request_from_all(request, peers, request_bids)
    if sampling.lacks_bids(request) and (others := _count_unasked_hosts(peers)):
        _request_from_unknown(request, others)


def _request_from_all(
    request: BidRequest, peers: Sequence[Peer], request_bids: Callable[[BidRequest, Peer], None]
) -> None:
    """Ask all sites at once. Stop waiting for slow ones as soon as the bids so far suffice for a placement."""
    pool = ThreadPoolExecutor(max(1, min(len(peers), NUMBERS.bid_requests_at_once)), "bids")
    futures = {peer: pool.submit(request_bids, request, peer) for peer in peers}
    deadline = time.monotonic() + rounds.compute_round_remaining_s(request)
    offline = wait_for_responses(futures, deadline, lambda: has_sufficient_bids(request, timezone.now()))
    pool.shutdown(wait=False, cancel_futures=True)
    raise_if_stopping()
    for peer, future in futures.items():
        if peer in offline:
            rounds.record_unanswered_site(request, peer.did, BID_OFFLINE)
        elif future.cancelled() or not future.done():
            reason = BID_NOT_REQUESTED if future.cancelled() else BID_LATE
            rounds.record_unanswered_site(request, peer.did, reason, late=True)


def _count_unasked_hosts(peers: Sequence[Peer]) -> int:
    """Return the number of connected libp2p hosts that were not asked."""
    requested_ids = {key for peer in peers for key in map_peer_signing_keys(peer)}
    return len(host.fetch_connected_peers().keys() - requested_ids)


def _request_from_unknown(request: BidRequest, count: int) -> None:
    """Ask `count` unknown sites, any of which may accept this one: few at once, many in waves until one bids."""
    tally: BidTally | None = start_tally(NUMBERS.bids_wanted, count)
    while (
        tally and sampling.lacks_bids(request) and (left_s := rounds.compute_round_remaining_s(request)) > 0
    ):
        if left_s < 2 * NUMBERS.sample_wave_s:
            # There is no time for another wave. Make this a later one, in which only some of many sites answer.
            rate = min(EVERYBODY, max(tally.wave.rate, NUMBERS.bid_unicast_max / count))
            tally = replace(tally, wave=Wave(tally.wave.number + 1, tally.wave.above, rate))
        if not sampling.publish_wave(request, tally.wave, timezone.now()):
            return
        _wait(lambda: not sampling.lacks_bids(request), _compute_gossip_deadline(request, tally.wave))
        tally = plan_next_wave(sampling.recount_tally(tally, request))


def _request_in_waves(
    request: BidRequest, peers: Sequence[Peer], request_bids: Callable[[BidRequest, Peer], None]
) -> None:
    key = sampling.format_request_lot_key(request)
    pinned = {item["V1"].get("Peer", "") for item in request.request["Request"]} - {""}
    lending = list_sites_with_predecessors(request, peers)
    drawn = {
        peer.did: peer for peer in peers if peer.did in lending or pinned & set(map_peer_signing_keys(peer))
    }
    futures: dict[str, Future[None]] = {}
    gossiped_to: set[str] = set()
    pool = ThreadPoolExecutor(NUMBERS.bid_requests_at_once, "bids")

    def request_directly(dids: Collection[str]) -> None:
        for did in dids:
            if did not in futures:
                futures[did] = pool.submit(request_bids, request, drawn[did])

    def are_all_done() -> bool:
        return all(future.done() for future in futures.values())

    try:
        request_directly(named := list(drawn))
        tally = start_tally(NUMBERS.bids_wanted, len(peers))
        # A site answers a round once, and gossip does not name the predecessors: it must not arrive first.
        _wait(
            lambda: all(futures[did].done() for did in lending), _compute_wave_deadline(request, tally.wave)
        )
        while True:
            wave = tally.wave
            wave_peers = {peer.did: peer for peer in peers if wave.includes_provider(key, peer.did)}
            drawn |= wave_peers
            if by_gossip := sampling.publish_wave(request, wave, timezone.now()):
                gossiped_to |= set(wave_peers)
            else:
                request_directly(wave_peers)
            if wave.rate >= EVERYBODY and not tally.good:
                # Either gossip has failed, or no site can bid: ask some of the silent ones directly to find out.
                silent = sorted(set(drawn) - sampling.list_responding_sites(request) - set(futures))
                request_directly(silent[: NUMBERS.bid_unicast_max])
            # All sites of the first wave answer.
            deadline = (
                _compute_gossip_deadline(request, wave)
                if by_gossip and wave.number
                else _compute_wave_deadline(request, wave)
            )
            tally = _wait_for_wave(request, tally, drawn, deadline)
            wider = plan_next_wave(tally)
            if wider is None or rounds.compute_round_remaining_s(request) <= 0:
                break
            if not wave.number:
                request_directly(set(drawn) - sampling.list_responding_sites(request))
            tally = wider
        if not tally.good:
            _wait(are_all_done, _compute_wave_deadline(request, EVERYONE))
        # No other site can replace one that the ensemble names.
        _wait(lambda: all(futures[did].done() for did in named), _compute_wave_deadline(request, EVERYONE))
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
        raise_if_stopping()
        sampling.record_sampled_sites(
            request, gossiped_to | {did for did, future in futures.items() if not future.cancelled()}
        )


def _wait_for_wave(request: BidRequest, tally: BidTally, drawn: Collection[str], deadline: float) -> BidTally:
    """Wait for the bids of a wave; return the tally with them."""

    def has_enough() -> bool:
        everybody = set(drawn) <= sampling.list_responding_sites(request)
        return sampling.recount_tally(tally, request).good >= tally.wanted or everybody

    _wait(has_enough, deadline)
    return sampling.recount_tally(tally, request)


def _compute_gossip_deadline(request: BidRequest, wave: Wave) -> float:
    """Return the time until which a wave by gossip is waited for.

    Even the last wave does not get the rest of the round, because sites that cannot bid stay silent.
    """
    deadline = _compute_wave_deadline(request, wave)
    return min(time.monotonic() + NUMBERS.bid_gossip_wait_s, deadline) if wave.rate >= EVERYBODY else deadline


def _compute_wave_deadline(request: BidRequest, wave: Wave) -> float:
    now = timezone.now()
    return time.monotonic() + (sampling.compute_wave_deadline(request, wave, now) - now).total_seconds()


def _wait(condition: Callable[[], bool], deadline: float) -> None:
    while not condition() and time.monotonic() < deadline:
        sleep_unless_stopping(POLL_S)


def request_bids_from_site(request: BidRequest, peer: Peer) -> None:
    """Ask one site directly; store its answer, or the reason why there is none."""
    try:
        payload = rounds.build_site_bid_request(request, peer)
        if payload is None:
            return
        left_s = rounds.compute_round_remaining_s(request)
        if left_s <= 0:
            rounds.record_unanswered_site(request, peer.did, BID_NOT_REQUESTED, late=True)
            return
        # End a little before the round does, so that it has the reason when no site answers.
        timeout_s = left_s * 0.9
        named = any(item["V1"].get("Peer") for item in payload["Request"])
        if (
            peer.state == "unreachable"
            and not named
            and peer.did not in rounds.list_previously_late_sites(request)
        ):
            timeout_s = min(timeout_s, NUMBERS.bid_unreachable_s)
        response = invoke_peer(
            build_peer_destination(peer), rounds.REQUEST, payload, timeout_s=timeout_s, rounds=2
        )
        if rounds.is_round_closed(request):
            raise Unreachable("answer", "it answered after the end of the round")
        rounds.record_site_bids(request, peer, response.payload)
    except Refusal as refusal:
        late = isinstance(refusal, Unreachable) and refusal.step == "answer"
        rounds.record_unanswered_site(
            request, peer.did, f"{BID_LATE}: {refusal.detail}" if late else refusal.detail, late=late
        )
    except DatabaseError as error:
        # That is this site's own trouble, and says nothing about the other one.
        logger.warning("bids of %s: %s; it is asked again", peer, error)
        rounds.record_unanswered_site(request, peer.did, BID_NOT_REQUESTED, late=True)
    except Exception:
        logger.exception("bids of %s", peer)
        rounds.record_unanswered_site(request, peer.did, "its answer could not be used")
    finally:
        close_old_connections()
