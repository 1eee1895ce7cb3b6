"""The neighbours of this node: all members while they are few, else a random part of them.

Each node chooses for itself, so that no member is chosen by all, and every part of the network is chosen by somebody
outside it. A neighbour that cannot be reached makes room for another member. Now and then one that can be reached does
so too: otherwise old members would mostly know each other.

This node rarely probes members that it has never reached, since the fault may be on either side. But now and then it
probes one, also through others: a member that died before anybody chose it would otherwise count as there for ever.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final

from node.network.members import MembershipConfig, RosterMember
from node.network.roster import Roster, ShuffledRoundRobin

# How many turns may be skipped to find a member to probe.
SKIPS_MAX: Final = 16
# How often to pick: one pick from a large table may find too few members.
PICKS: Final = 4
# Seconds between two probes of members that were never reached. A member behind a firewall has to refute the
# suspicion each time, and all members hear of that.
UNREACHED_PROBE_INTERVAL_S: Final = 14_400.0


@dataclass(frozen=True, slots=True)
class MemberPredicates:
    """The questions of `NeighbourView` about a member: whether it is there, and whether it can get a message now.

    `kept` returns the members with which this node always keeps in touch.
    """

    there: Callable[[RosterMember], bool]
    reached: Callable[[str], bool]
    kept: Callable[[], Collection[str]] = tuple


class NeighbourView:
    """The members chosen from the table as neighbours. `whole`: all members are."""

    def __init__(
        self, roster: Roster, pace: MembershipConfig, rng: random.Random, fits: MemberPredicates
    ) -> None:
        self._roster, self._pace, self._rng, self._predicates = roster, pace, rng, fits
        self._turns = ShuffledRoundRobin(rng)
        # Until when each neighbour may be out of reach. Infinite once it was reached: then its silence means
        # something.
        self._chosen: dict[str, float] = {}
        # The kept members that did not answer a probe and have not been reached since.
        self._lost: set[str] = set()
        self._refresh_at = self._swap_at = self._probe_unreached_at = -math.inf
        self.whole = True
        self._evicted: list[str] = []

    def __contains__(self, member_id: str) -> bool:
        return self.whole or member_id in self._chosen

    def list_neighbours(self, now: float) -> list[RosterMember]:
        """Return the neighbours that are there, to connect with them."""
        self._refresh(now)
        if self.whole:
            return [member for member in self._roster if self._predicates.there(member)]
        chosen = (self._roster.get(member_id) for member_id in self._chosen)
        return [member for member in chosen if member is not None and self._predicates.there(member)]

    def choose_probe_target(self, now: float) -> RosterMember | None:
        """Return the next member to probe: each in turn, whether or not it can be reached."""
        self._refresh(now)
        names = [] if self.whole else self._list_probe_candidates()
        size = len(self._roster) if self.whole else len(names)
        for _ in range(min(SKIPS_MAX, size)):
            turn = self._turns.next(size)
            member = self._roster.get(self._roster.get_id_by_index(turn) if self.whole else names[turn])
            if member is not None and self._predicates.there(member):
                return member
        return None

    def _list_probe_candidates(self) -> list[str]:
        """Return the members whose silence means something to this node.

        The kept members are among them, chosen or not. So however many members somebody makes up, this node notices
        when one of its own is gone.
        """
        names = [member_id for member_id, until in self._chosen.items() if until == math.inf]
        kept = self._predicates.kept()
        self._lost = {
            member_id
            for member_id in self._lost
            if member_id in kept and not self._predicates.reached(member_id)
        }
        for member_id in kept:
            member = self._roster.get(member_id)
            was_seen = member is not None and member.seen is not None
            if was_seen and member_id not in self._chosen and member_id not in self._lost:
                names.append(member_id)
        return names

    def pick(self, count: int, now: float, exclude: str = "") -> list[RosterMember]:
        """Return up to `count` random neighbours to which a message can be sent now, but not `exclude`."""
        self._refresh(now)

        def fits(member: RosterMember) -> bool:
            return (
                member.id != exclude
                and self._predicates.there(member)
                and self._predicates.reached(member.id)
            )

        if self.whole:
            return self._roster.pick(count, self._rng, fits)
        names, picked = list(self._chosen), list[RosterMember]()
        while names and len(picked) < count:
            at = int(self._rng.random() * len(names))
            names[at], names[-1] = names[-1], names[at]
            member = self._roster.get(names.pop())
            if member is not None and fits(member):
                picked.append(member)
        return picked

    def take_evicted(self) -> list[str]:
        """Return the neighbours that have made room for others, each once."""
        evicted, self._evicted = self._evicted, []
        # One of them may have been chosen again.
        return [member_id for member_id in evicted if member_id not in self]

    def record_silence(self, member_id: str, now: float) -> None:
        """Note that a member is suspected. If it refutes that and is still out of reach here, it is not probed
        again."""
        if self._predicates.reached(member_id):
            return
        if member_id in self._chosen:
            self._chosen[member_id] = now + self._pace.view_patience_s
        self._lost.add(member_id)

    def _refresh(self, now: float) -> None:
        whole = self._roster.there <= self._pace.view
        if now < self._refresh_at and whole == self.whole:
            return
        self._refresh_at, self.whole = now + self._pace.view_look_s, whole
        if whole:
            self._chosen.clear()
            return
        for member_id, until in list(self._chosen.items()):
            member = self._roster.get(member_id)
            if member is None or not self._predicates.there(member):
                del self._chosen[member_id]
            elif until < math.inf and self._predicates.reached(member_id):
                self._chosen[member_id] = math.inf
            elif until <= now and now >= self._probe_unreached_at:
                self._chosen[member_id], self._probe_unreached_at = math.inf, now + UNREACHED_PROBE_INTERVAL_S
            elif until <= now:
                del self._chosen[member_id]
        self._swap(now)
        self._fill(now)

    def _swap(self, now: float) -> None:
        if now < self._swap_at:
            return
        if len(self._chosen) >= self._pace.view:
            oldest = next(iter(self._chosen))
            del self._chosen[oldest]
            self._evicted.append(oldest)
        self._swap_at = now + self._pace.view_swap_s * (0.75 + 0.5 * self._rng.random())

    def _fill(self, now: float) -> None:
        def fits(member: RosterMember) -> bool:
            is_addressable = bool(member.claim.address) or self._predicates.reached(member.id)
            return is_addressable and member.id not in self._chosen and self._predicates.there(member)

        for _ in range(PICKS):
            missing = self._pace.view - len(self._chosen)
            for member in self._roster.pick(missing, self._rng, fits) if missing > 0 else ():
                reached = self._predicates.reached(member.id)
                self._chosen[member.id] = math.inf if reached else now + self._pace.view_patience_s
