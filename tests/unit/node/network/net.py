"""Some members in one process, with a clock of their own and a network that loses what it is told to lose."""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable

from node.network.claims import MemberClaim, MemberState
from node.network.membership import MembershipProtocol
from node.network.messages import MemberMessage, OutboundMemberMessage


class Net:
    """Members `m0`, `m1`, ... at addresses of the same name. `cut` says whether a message from one to one is lost."""

    def __init__(self, count: int, seed: int = 1, loss: float = 0.0, delay_s: float = 0.02) -> None:
        self.chance = random.Random(seed)
        self.now, self.loss, self.delay_s = 0.0, loss, delay_s
        self.cut: Callable[[str, str], bool] = lambda one, other: False
        self.dead: set[str] = set()
        self.stalled: dict[str, float] = {}
        self.sent: dict[str, int] = {}
        self.states: list[tuple[float, str, str, MemberState]] = []
        self._mail: list[tuple[float, int, str, str, MemberMessage]] = []
        self._count = 0
        self.nodes: dict[str, MembershipProtocol] = {}
        for number in range(count):
            self.add(f"m{number}")

    def add(self, name: str, incarnation: int = 0) -> MembershipProtocol:
        """Start one that knows nobody."""
        claim = MemberClaim(name, incarnation, address=name)
        self.nodes[name] = MembershipProtocol(claim, random.Random(self.chance.random()), self.now)
        return self.nodes[name]

    def joined(self) -> Net:
        """Let all join by the first one's address, and wait until they know each other."""
        for name, node in self.nodes.items():
            if name != "m0":
                self.post(name, node.join("m0", self.now))
        self.run(8.0)
        return self

    def post(self, sender: str, sends: list[OutboundMemberMessage]) -> None:
        """Put messages on their way; what is written is what is read."""
        for send in sends:
            to = send.to or send.address
            self.sent[sender] = self.sent.get(sender, 0) + 1
            if self.chance.random() < self.loss or self.cut(sender, to):
                continue
            self._count += 1
            message = MemberMessage.parse(send.message.document())
            heapq.heappush(self._mail, (self.now + self.delay_s, self._count, sender, to, message))

    def run(self, seconds: float, step_s: float = 0.01) -> None:
        """Let so much time pass."""
        end = self.now + seconds
        while self.now < end:
            self.now += step_s
            while self._mail and self._mail[0][0] <= self.now:
                at, count, sender, to, message = heapq.heappop(self._mail)
                if to in self.dead or to not in self.nodes:
                    continue
                if self.stalled.get(to, 0.0) > self.now:
                    heapq.heappush(self._mail, (self.stalled[to], count, sender, to, message))
                    continue
                self.post(to, self.nodes[to].receive(sender, message, self.now))
            for name, node in self.nodes.items():
                if (
                    name not in self.dead
                    and self.stalled.get(name, 0.0) <= self.now
                    and node.next_at <= self.now
                ):
                    self.post(name, node.tick(self.now))

    def sees(self, name: str, of: str) -> MemberState | None:
        """Return what one holds another to be."""
        member = self.nodes[name].roster.get(of)
        return member.claim.state if member else None

    def agreed(self, there: set[str] | None = None) -> bool:
        """Say whether all that run hold each other for alive."""
        names = there or set(self.nodes) - self.dead
        return all(self.sees(one, other) is MemberState.ALIVE for one in names for other in names - {one})
