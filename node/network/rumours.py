"""Claims that travel with other messages: the newest one about each member, a bounded number of times.

This number does not depend on the size of the network: a member sends as much for one piece of news among ten members
as among ten thousand. Members that the news misses learn it when tables are compared.
"""

from __future__ import annotations

import heapq

from node.network.claims import MemberClaim


class Rumours:
    """Claims, with how often each was sent. Those sent least go first; beyond `max_size`, the one sent most is
    dropped."""

    def __init__(self, sends: int, max_size: int) -> None:
        self._sends, self._max_size = sends, max_size
        self._held: dict[str, tuple[int, MemberClaim]] = {}

    def __len__(self) -> int:
        return len(self._held)

    def add(self, claim: MemberClaim) -> None:
        """Add a claim to pass on, in place of an earlier one about the same member."""
        self._held.pop(claim.id, None)
        self._held[claim.id] = (0, claim)
        if len(self._held) > self._max_size:
            most_sent = max(self._held, key=lambda key: self._held[key][0])
            del self._held[most_sent]

    def drop(self, member_id: str) -> None:
        """Stop passing on the claim about a member."""
        self._held.pop(member_id, None)

    def find_claim(self, member_id: str) -> MemberClaim | None:
        """Return the claim that is passed on about a member."""
        held = self._held.get(member_id)
        return held[1] if held else None

    def take(self, count: int) -> tuple[MemberClaim, ...]:
        """Return up to `count` claims for one message, and count that they were sent."""
        held = self._held
        if not held:
            return ()
        keys = list(held)
        if len(keys) > count:
            keys = heapq.nsmallest(count, keys, key=lambda key: held[key][0])
        claims = []
        for key in keys:
            sent, claim = held[key]
            claims.append(claim)
            if sent + 1 >= self._sends:
                del held[key]
            else:
                held[key] = (sent + 1, claim)
        return tuple(claims)
