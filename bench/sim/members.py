"""Thousands of members, each the product's own `MembershipProtocol`, over simulated links.

A false claim that a member is gone makes that member suspected at most. Its refutation needs half a second.
"""

from __future__ import annotations

import functools
import random
from collections import Counter
from collections.abc import Callable

from bench.sim.links import WORLD, Delays, Links
from bench.sim.loop import Loop
from bench.sim.roster import Common, SharedRoster
from node.network.claims import MemberClaim, MemberState
from node.network.members import MembershipConfig, RosterMember
from node.network.membership import MembershipProtocol
from node.network.messages import MemberMessage, MemberMessageKind, OutboundMemberMessage


class Members:
    """Members `m0`, `m1`, ... that know each other from the beginning, and whoever joins later."""

    def __init__(
        self,
        count: int,
        seed: int,
        *,
        loss: float = 0.0,
        delays: Delays = WORLD,
        pace: MembershipConfig | None = None,
    ) -> None:
        self.loop, self.chance = Loop(), random.Random(seed)
        self.links = Links(self.chance, delays, loss)
        self.pace = pace or MembershipConfig()
        names = [f"m{number}" for number in range(count)]
        self.common = Common(
            RosterMember(MemberClaim(name, 0, address=name), 0.0, "there from the beginning")
            for name in names
        )
        self.nodes: dict[str, MembershipProtocol] = {}
        self.dead: set[str] = set()
        # Who takes that long to look at each message.
        self.slow_s: dict[str, float] = {}
        self.sent: Counter[str] = Counter()
        self.claims_sent = 0
        self.heard: Callable[[str], None] | None = None
        self._ticks: dict[str, float] = {}
        for name in names:
            self.start(name)

    def start(self, name: str, incarnation: int = 0) -> MembershipProtocol:
        """Start a member, or start it anew."""
        node = MembershipProtocol(
            MemberClaim(name, incarnation, address=name),
            random.Random(self.chance.random()),
            self.loop.now,
            pace=self.pace,
            roster=SharedRoster(self.common, name),
            reached=functools.partial(self.connected, name),
        )
        self.nodes[name] = node
        self._ticks.pop(name, None)
        self._plan(name, node)
        return node

    def back(self, name: str) -> None:
        """Let a dead one start again; it knows only who was there in the beginning, and joins by one of them."""
        self.dead.discard(name)
        node = self.start(name)
        alive = [other for other in self.chance.sample(self.common.order, 8) if other not in self.dead]
        self.post(name, node.join(next(iter(alive), self.common.order[0]), self.loop.now))

    def connected(self, member: str, other: str) -> bool:
        """Say whether one of the two keeps in touch with the other; what that takes is not modelled."""
        here, there = self.nodes.get(member), self.nodes.get(other)
        return here is not None and there is not None and (other in here.view or member in there.view)

    def _goes(self, sender: str, to: str, message: MemberMessage) -> bool:
        """Say whether a message has a way: who joins, and who is tried though it is gone, is dialled for it."""
        joins = message.kind is MemberMessageKind.JOIN or (
            message.kind is MemberMessageKind.TABLE and message.address
        )
        return bool(joins) or to in self.nodes[sender].sought or self.connected(sender, to)

    def post(self, sender: str, sends: list[OutboundMemberMessage]) -> None:
        """Put messages on their way."""
        for send in sends:
            to = send.to or send.address
            if not self._goes(sender, to, send.message):
                continue
            self.sent[send.message.kind.value] += 1
            self.claims_sent += len(send.message.claims)
            takes_s = self.links.takes_s(sender, to)
            if takes_s is not None:
                self.loop.after(takes_s + self.slow_s.get(to, 0.0), self._deliver, sender, to, send.message)

    def _deliver(self, sender: str, to: str, message: MemberMessage) -> None:
        if to in self.dead or (node := self.nodes.get(to)) is None:
            return
        before = node.knowledge.news
        sends = node.receive(sender, message, self.loop.now)
        if sends:
            self.post(to, sends)
        if node.knowledge.news != before and self.heard is not None:
            self.heard(to)
        self._plan(to, node)

    def _plan(self, name: str, node: MembershipProtocol) -> None:
        planned, due = self._ticks.get(name), max(node.next_at, self.loop.now)
        if planned is None or due < planned - 1e-9:
            self._ticks[name] = due
            self.loop.at(due, self._tick, name, node)

    def _tick(self, name: str, node: MembershipProtocol) -> None:
        # One that was planned before something sooner came up, or before a restart.
        if self.nodes.get(name) is not node or self._ticks.get(name) != self.loop.now:
            return
        del self._ticks[name]
        if name in self.dead:
            return
        before = node.knowledge.news
        sends = node.tick(self.loop.now)
        if sends:
            self.post(name, sends)
        if node.knowledge.news != before and self.heard is not None:
            self.heard(name)
        self._plan(name, node)

    def holds(self, observer: str, of: str) -> MemberState | None:
        """Return what one holds another to be."""
        member = self.nodes[observer].roster.get(of)
        return member.claim.state if member is not None else None
