"""Tells the site when its peers have changed: connections, bans and refused messages."""

import logging
import time
from collections.abc import Hashable

import trio

from capabilities.config.numbers import NUMBERS
from workers.p2p.loop.failures import LIBP2P_ERRORS
from workers.p2p.loop.gossip import Gossip
from workers.p2p.loop.links import LinkManager
from workers.p2p.loop.outside import SiteCallbacks

logger = logging.getLogger(__name__)
# Outcomes of gossip messages that say nothing new: they happen every few seconds.
USUAL = frozenset({"published", "accept", "duplicate"})


class ChangeWatch:
    """Compares the state every `p2p_tell_s` seconds. A change that is undone in between goes unnoticed."""

    def __init__(self, links: LinkManager, gossip: Gossip, calls: SiteCallbacks) -> None:
        self._links, self._gossip, self._calls = links, gossip, calls

    async def run(self) -> None:
        """Tell the site about changes, for ever."""
        before = self._take_snapshot()
        while True:
            await trio.sleep(NUMBERS.p2p_tell_s)
            now = self._take_snapshot()
            if now == before:
                continue
            before = now
            try:
                await trio.to_thread.run_sync(self._calls.notify_peers_changed)
            except LIBP2P_ERRORS:
                logger.exception("telling the site what has changed")

    def _take_snapshot(self) -> Hashable:
        now = time.time()
        return (
            frozenset(self._links.list_connected_peers()),
            frozenset(
                row.peer for row in self._gossip.scores.list_scores_to_store(now) if row.is_banned(now)
            ),
            sum(count for (_, outcome), count in self._gossip.counts.items() if outcome not in USUAL),
        )
