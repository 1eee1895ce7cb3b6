"""Asks other sites for the bids of the summary, which changes while somebody types, without flooding them.

A request for a plan holds nothing at the other site. It names amounts and abilities, but no name, image or command,
so most keystrokes lead to a request whose answer is known already.
"""

import hashlib
import json
from collections.abc import Mapping
from typing import Any, Final

from django.core.cache import cache

from capabilities.rules.refusal import Refusal
from deployments.plans.plan import send_bid_request
from node.models import Peer

KEPT_S: Final = 30
# All forms of this site together send one site at most so many requests in `KEPT_S`.
REQUESTS_MAX: Final = 20


class RecentBids:
    """Gives a plan the recent answer of a site to the same request, and asks only if there is none.

    Without `may_request` it never waits for another site. With `refresh` it replaces the recent answers, as a
    submission needs the current price. `unasked` has the DIDs of the sites whose answer is missing.
    """

    def __init__(self, *, may_request: bool, refresh: bool = False) -> None:
        self._may_request = may_request
        self._refresh = refresh
        self.unasked: set[str] = set()

    def __call__(self, peer: Peer, request: Mapping[str, Any]) -> Any:
        """Return the site's answer to a bid request. Raise Refusal if there is none."""
        digest = hashlib.sha256(json.dumps(request, sort_keys=True).encode()).hexdigest()
        key, silent = f"form-bids:{peer.did}:{digest}", f"form-silent:{peer.did}"
        if not self._refresh and (cached := cache.get(key)) is not None:
            return cached
        # Otherwise each size would wait for a site that is down.
        if reason := cache.get(silent):
            raise Refusal("no_answer", reason)
        if not (self._may_request and (self._refresh or _take_request_slot(peer))):
            self.unasked.add(peer.did)
            raise Refusal("no_answer", "it has not been asked yet")
        try:
            response = send_bid_request(peer, request)
        except Refusal as refusal:
            cache.set(silent, refusal.detail, KEPT_S)
            raise
        cache.set(key, response, KEPT_S)
        return response


def _take_request_slot(peer: Peer) -> bool:
    key = f"form-asked:{peer.did}"
    cache.add(key, 0, KEPT_S)
    try:
        return cache.incr(key) <= REQUESTS_MAX
    except ValueError:  # the count has expired just now
        return True
