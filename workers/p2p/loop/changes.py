"""Tells the site when its peers have changed: members, connections, bans and refused messages."""

from __future__ import annotations

import logging
import time
from collections.abc import Hashable

import trio

from capabilities.config.numbers import NUMBERS
from workers.p2p.loop.broadcasts.gossip import Gossip
from workers.p2p.loop.connections.failures import FAULTS
from workers.p2p.loop.connections.links import Links
from workers.p2p.loop.members import Members
from workers.p2p.loop.outside import Calls

logger = logging.getLogger(__name__)
# Outcomes of gossip messages that say nothing new: they happen every few seconds.
USUAL = frozenset({"published", "accept", "duplicate"})


class ChangeWatch:
    """Compares the state every `p2p_tell_s` seconds. A change that is undone in between goes unnoticed."""

    def __init__(self, links: Links, gossip: Gossip, members: Members, calls: Calls) -> None:
        self._links, self._gossip, self._members, self._calls = links, gossip, members, calls

    async def run(self) -> None:
        """Tell the site about changes, for ever."""
        before = self._picture()
        while True:
            await trio.sleep(NUMBERS.p2p_tell_s)
            now = self._picture()
            if now == before:
                continue
            before = now
            try:
                await trio.to_thread.run_sync(self._calls.changed)
            except FAULTS:
                logger.exception("telling the site what has changed")

    def _picture(self) -> Hashable:
        now = time.time()
        return (
            self._members.changes,
            frozenset(self._links.connected()),
            frozenset(
                row.peer for row in self._gossip.scores.list_scores_to_store(now) if row.is_banned(now)
            ),
            sum(count for (_, what), count in self._gossip.counts.items() if what not in USUAL),
        )
