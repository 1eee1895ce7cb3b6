"""The table of ten thousand members, ten thousand times: what all know alike is held once.

A table of its own for each node would be a hundred million rows. Here each holds what it knows differently from the
common beginning; when it last heard of somebody is kept only of those. Everything else is the product's.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator

from node.network.claims import PRESENT_STATES, MemberClaim, compute_partition_index, hash_claim
from node.network.members import RosterMember
from node.network.roster import PARTS, Roster


class Common:
    """What all know in the beginning."""

    def __init__(self, members: Iterable[RosterMember]) -> None:
        self.members = {member.id: member for member in members}
        self.order = list(self.members)
        whole = Roster(self.members.values())
        self.digests = list(whole.digests())
        self.there = whole.there


class SharedRoster(Roster):
    """One node's table over the common one, which has the node itself, too."""

    def __init__(self, common: Common, me: str) -> None:
        super().__init__()
        self._common, self._me = common, me
        self._digests = common.digests
        self.there = common.there - (me in common.members)

    def __len__(self) -> int:
        return len(self._common.order) + len(self._order)

    def __iter__(self) -> Iterator[RosterMember]:
        own = self._members
        common = (own.get(key, member) for key, member in self._common.members.items() if key != self._me)
        return itertools.chain(common, (own[key] for key in self._order))

    def get(self, member_id: str) -> RosterMember | None:
        """Return what is known of a member."""
        return self._members.get(member_id) or self._common.members.get(member_id)

    def put(self, member: RosterMember) -> None:
        """Write a member, known or new."""
        known = self.get(member.id)
        if self._digests is self._common.digests:
            self._digests = list(self._digests)
        self._update_indexes(known, member)
        if known is None:
            self._order.append(member.id)
        self._members[member.id] = member

    def get_id_by_index(self, index: int) -> str:
        """Return the id at a place of the order."""
        common = self._common.order
        return common[index] if index < len(common) else self._order[index - len(common)]

    def touch(self, member_id: str, now: float, rtt_s: float | None = None) -> None:
        """Note a sign of life of those that something is known of."""
        if member_id in self._members:
            super().touch(member_id, now, rtt_s)

    def compute_digests_including(self, claim: MemberClaim) -> tuple[int, ...]:
        """Return the digests with this node as it is now, in place of how it began."""
        digests = list(self._digests)
        began = self._common.members.get(self._me)
        part = compute_partition_index(self._me, PARTS)
        if began is not None:
            digests[part] ^= hash_claim(began.claim)
        if claim.state in PRESENT_STATES:
            digests[part] ^= hash_claim(claim)
        return tuple(digests)
