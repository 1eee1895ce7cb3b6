"""The table of members, with random picks, and with digests for comparing two tables.

Each part of the table has a digest: the exclusive or of its members' digests, updated with each change. So two tables
can be compared with a message whose size does not depend on theirs.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import replace
from typing import Final

from node.network.claims import PRESENT_STATES, MemberClaim, MemberState, compute_partition_index, hash_claim
from node.network.members import RosterMember

PARTS: Final = 64
# How many members a pick draws, or `make_room` looks at.
TRIES: Final = 64


class Roster:
    """Members by id, without this node itself. `there` counts those that are alive or suspected. `changes` counts how
    often a member came, went or changed its state."""

    def __init__(self, members: Iterable[RosterMember] = ()) -> None:
        self._members: dict[str, RosterMember] = {}
        self._order: list[str] = []
        self._digests = [0] * PARTS
        self.there = self.changes = self._eviction_cursor = 0
        self.away: dict[str, None] = {}
        self.suspected: dict[str, None] = {}
        for member in members:
            self.put(member)

    def __len__(self) -> int:
        return len(self._order)

    def __iter__(self) -> Iterator[RosterMember]:
        return iter(self._members.values())

    def get(self, member_id: str) -> RosterMember | None:
        """Return what is known of a member."""
        return self._members.get(member_id)

    def put(self, member: RosterMember) -> None:
        """Write a member, known or new."""
        existing = self.get(member.id)
        self._update_indexes(existing, member)
        if existing is None:
            self._order.append(member.id)
        self._members[member.id] = member

    def evict_member(self, *, force: bool) -> bool:
        """Forget one of the next few members: one that is away or else, if `force`, the one heard from longest
        ago."""
        places = [(self._eviction_cursor + step) % len(self) for step in range(min(TRIES, len(self)))]
        self._eviction_cursor = (self._eviction_cursor + len(places)) % len(self)
        _, _, at = min(
            (*_rank_for_eviction(self._members[self.get_id_by_index(place)]), place) for place in places
        )
        member_id = self.get_id_by_index(at)
        if not force and member_id not in self.away:
            return False
        self.drop(member_id, at)
        return True

    def drop(self, member_id: str, at: int | None = None) -> None:
        """Forget a member; `at`: its place in the order, where it is known."""
        existing = self._members.pop(member_id, None)
        if existing is None:
            return
        if existing.claim.state in PRESENT_STATES:
            self._digests[compute_partition_index(member_id, PARTS)] ^= hash_claim(existing.claim)
            self.there -= 1
        self.away.pop(member_id, None)
        self.suspected.pop(member_id, None)
        self.changes += 1
        del self._order[self._order.index(member_id) if at is None else at]

    def _update_indexes(self, existing: RosterMember | None, member: RosterMember) -> None:
        if existing is not None and existing.claim.rank == member.claim.rank:
            return
        self.changes += existing is None or existing.claim.state is not member.claim.state
        # Members that are away are in no digest, so that a table that has forgotten them agrees with one that has
        # not.
        was, now = (
            existing is not None and existing.claim.state in PRESENT_STATES,
            member.claim.state in PRESENT_STATES,
        )
        change = hash_claim(member.claim) if now else 0
        change ^= hash_claim(existing.claim) if existing is not None and was else 0
        self._digests[compute_partition_index(member.id, PARTS)] ^= change
        self.there += now - was
        if member.claim.state is MemberState.SUSPECTED:
            self.suspected[member.id] = None
        else:
            self.suspected.pop(member.id, None)
        if now:
            self.away.pop(member.id, None)
        else:
            self.away[member.id] = None

    def get_id_by_index(self, index: int) -> str:
        """Return the id at a place of the order in which members came; 0 <= index < len."""
        return self._order[index]

    def digests(self) -> tuple[int, ...]:
        """Return the digest of each part."""
        return tuple(self._digests)

    def compute_digests_including(self, claim: MemberClaim) -> tuple[int, ...]:
        """Return the digests of the table with one more member in it, who is there."""
        digests = list(self._digests)
        if claim.state in PRESENT_STATES:
            digests[compute_partition_index(claim.id, PARTS)] ^= hash_claim(claim)
        return tuple(digests)

    def list_partition_members(self, numbers: Collection[int]) -> list[RosterMember]:
        """Return the members of some parts, including those that are away."""
        return [member for member in self if compute_partition_index(member.id, PARTS) in numbers]

    def touch(self, member_id: str, now: float, rtt_s: float | None = None) -> None:
        """Note that a message came directly from a member, and the round-trip time of a probe."""
        existing = self._members.get(member_id)
        if existing is not None:
            rtt_s = existing.rtt_s if rtt_s is None else rtt_s
            self._members[member_id] = replace(existing, seen=now, rtt_s=rtt_s)

    def pick(
        self, count: int, rng: random.Random, fits: Callable[[RosterMember], bool]
    ) -> list[RosterMember]:
        """Return up to `count` different random members that fit."""
        size, picked = len(self), dict[str, RosterMember]()
        for _ in range(TRIES if size > count else 0):
            if len(picked) == count:
                break
            member = self.get(self.get_id_by_index(int(rng.random() * size)))
            if member is not None and member.id not in picked and fits(member):
                picked[member.id] = member
        if len(picked) == count or size > TRIES:
            return list(picked.values())
        # The table is small enough to look at all members.
        rest = [member for member in self if member.id not in picked and fits(member)]
        rng.shuffle(rest)
        return [*picked.values(), *rest[: count - len(picked)]]


def _rank_for_eviction(member: RosterMember) -> tuple[bool, float]:
    return member.claim.state in PRESENT_STATES, -math.inf if member.seen is None else member.seen


class ShuffledRoundRobin:
    """Every index in turn, in an order that looks random and changes each round, without storing it.

    The index is `a * n + b` modulo the size, where `a` and the size have no common divisor. So each member comes up
    once a round, and a death is noticed in bounded time.
    """

    def __init__(self, rng: random.Random) -> None:
        self._chance = rng
        self._size = self._step = self._at = self._left = 0

    def next(self, size: int) -> int:
        """Return the next index below `size` (> 0)."""
        if self._left == 0 or size != self._size:
            self._size, self._left = size, size
            self._at = int(self._chance.random() * size)
            self._step = _choose_coprime(size, self._chance)
        self._left -= 1
        self._at = (self._at + self._step) % size
        return self._at


def _choose_coprime(size: int, rng: random.Random) -> int:
    step = 1 + int(rng.random() * size)
    while math.gcd(step, size) != 1:
        step += 1
    return step
