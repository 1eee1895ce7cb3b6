"""Decides how long to wait for the sites that were asked for bids."""

import time
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import FIRST_COMPLETED, Future, wait
from typing import Final

from capabilities.config.numbers import NUMBERS
from node.models import Peer
from node.peers.rules.multiaddr import is_endpoint_address
from node.peers.services.endpoint import read_endpoint_status

# How often the endpoint is asked which machines have fallen silent.
CHECK_S: Final = 0.05
BID_LATE: Final = "it has not answered in time"
BID_OFFLINE: Final = "it is offline"


def wait_for_responses[Response](
    futures: Mapping[Peer, Future[Response]], deadline: float, has_sufficient_bids: Callable[[], bool]
) -> set[Peer]:
    """Wait until all sites have answered, or until `deadline`. Return the offline sites that were not awaited.

    Once the bids suffice, a slow site is awaited only for a while, and an offline one not at all.
    """
    started_at = last_response_at = time.monotonic()
    pending, is_checked = dict(futures), False
    while pending and (now := time.monotonic()) < deadline:
        offline = _list_offline_sites(pending)
        response_count, slow_count = len(futures) - len(pending), len(pending) - len(offline)
        # Wait longer when all sites are slow.
        is_quiet = now - last_response_at >= max(NUMBERS.bid_quiet_s, last_response_at - started_at)
        if not is_checked and (not slow_count or (is_quiet and response_count >= slow_count)):
            if has_sufficient_bids():
                return offline
            is_checked = True
        if wait(pending.values(), CHECK_S, FIRST_COMPLETED).done:
            pending = {peer: future for peer, future in pending.items() if not future.done()}
            last_response_at, is_checked = time.monotonic(), False
    return set()


def _list_offline_sites(peers: Collection[Peer]) -> set[Peer]:
    """Return the sites that will not answer. An iroh connection shows that sooner than a failed message does."""
    offline = {peer for peer in peers if peer.state == "unreachable"}
    if tunnelled := [peer for peer in peers if is_endpoint_address(peer.used_address)]:
        status = read_endpoint_status()
        offline -= {peer for peer in tunnelled if peer.endpoint_key in status.connections}
        offline |= {peer for peer in tunnelled if peer.endpoint_key in status.silent_keys}
    return offline
