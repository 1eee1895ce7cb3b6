"""Floods in a mesh of neighbours: every honest node judges with the product's admission and scores.

The mesh itself (who passes a message to whom) is modelled: an accepted message goes to all neighbours but the one it
came from. A signature is a word in the message; how often one is looked at is counted.

Among 200 nodes, each flooder sends 1,000 messages a second to each of its 8 neighbours for 2.5 s, and forwards nothing.
All honest messages arrive, and all neighbours ban every flooder. A forged or malformed message leads to a ban at its
second occurrence.

    flooders   messages   a revocation reaches all   signatures that a node verifies in a second
    0                     0.13 s                     2
    5          signed     0.17 s                     110
    5          forged     0.14 s                     3
    20         signed     0.14 s                     377
    20         forged     0.16 s                     3
"""

import random
from collections import Counter
from dataclasses import dataclass

from bench.sim.asking import Mesh
from bench.sim.links import WORLD
from bench.sim.loop import Loop
from node.p2p.admission import (
    DEPLOYMENT,
    HELLO,
    REVOCATION,
    BroadcastHeader,
    GossipAdmission,
    GossipVerdict,
)
from node.p2p.scores import PeerScores

# What a flooder sends: well-formed and signed by itself, wrongly signed, no message at all, one message over and over.
KINDS = ("signed", "forged", "malformed", "replayed")


class Reader:
    """Messages `topic|author|expires|good or bad|number`. Counts the signatures it looked at."""

    def __init__(self) -> None:
        self.verified_count = 0

    def read(self, data: bytes) -> BroadcastHeader:
        """Read one."""
        topic, author, expires, _, _ = data.decode().split("|")
        return BroadcastHeader(author, topic, float(expires))

    def describe_missing_capability(self, data: bytes, header: BroadcastHeader) -> str:
        """Everybody shows a token."""
        return ""

    def has_valid_signature(self, data: bytes, header: BroadcastHeader) -> bool:
        """Look at the signature."""
        self.verified_count += 1
        return data.split(b"|")[3] == b"good"

    def describe_invalid_content(self, data: bytes, header: BroadcastHeader) -> str:
        """Look at what it says."""
        return ""


@dataclass(frozen=True, slots=True)
class Flood:
    """What came of it. `honest`: the part of honest nodes that an honest message reached, on average; `revoked_s`: when
    a revocation had reached all of them, infinity when not all; `banned`: the part of its honest neighbours that had
    banned a flooder in the end, on average; `verified_each_s`: signatures that an honest node looked at a second;
    `seen_most`: the most that one remembers."""

    honest: float
    revoked_s: float
    banned: float
    verified_each_s: float
    seen_most: int


class Flooded:
    """`nodes` in a mesh, the first `flooders` of which send `per_s` messages a second to each neighbour."""

    def __init__(self, nodes: int, flooders: int, kind: str, seed: int, *, per_s: float = 1_000.0) -> None:
        self.loop, self.chance = Loop(), random.Random(seed)
        self.mesh = Mesh(nodes, self.chance)
        self.nodes, self.flooders, self.kind, self.per_s = nodes, flooders, kind, per_s
        self.readers = [Reader() for _ in range(nodes)]
        self.admissions = [GossipAdmission(reader) for reader in self.readers]
        self.scores = [PeerScores() for _ in range(nodes)]
        self.reached: Counter[bytes] = Counter()
        self.last: dict[bytes, float] = {}
        self._number = 0

    def run(self, seconds: float) -> Flood:
        """Flood for so long; honest messages go out all the while, the revocation in the middle."""
        for number in range(self.flooders):
            for neighbour in self.mesh.neighbours[number]:
                self.loop.at(self.chance.random(), self._flood, number, neighbour, seconds)
        hellos = [self._message(HELLO, self._honest()) for _ in range(int(seconds * 2))]
        for at, data in enumerate(hellos):
            author = int(data.split(b"|")[1])
            self.loop.at(1.0 + at * (seconds - 1) / len(hellos), self._publish, author, HELLO, data)
        revocation = self._message(REVOCATION, self._honest())
        begun = seconds / 2
        self.loop.at(begun, self._publish, int(revocation.split(b"|")[1]), REVOCATION, revocation)
        self.loop.run(seconds + 3.0)
        honest = self.nodes - self.flooders
        reached = sum(self.reached[data] for data in hellos) / len(hellos) / honest
        everybody = self.reached[revocation] == honest
        return Flood(
            reached, self.last[revocation] - begun if everybody else float("inf"), self._banned(),
            sum(reader.verified_count for reader in self.readers) / honest / seconds,
            max(admission.count_table_entries()["seen"] for admission in self.admissions),
        )  # fmt: skip

    def _honest(self) -> int:
        return self.chance.randrange(self.flooders, self.nodes)

    def _message(self, topic: str, author: int, word: str = "good") -> bytes:
        self._number += 1
        return f"{topic}|{author}|60|{word}|{self._number}".encode()

    def _flood(self, flooder: int, neighbour: int, until: float) -> None:
        if self.loop.now >= until:
            return
        if self.kind == "malformed":
            self._number += 1
            data = f"nonsense {self._number}".encode()
        elif self.kind == "replayed":
            data = f"{DEPLOYMENT}|{flooder}|60|good|again".encode()
        else:
            data = self._message(DEPLOYMENT, flooder, "good" if self.kind == "signed" else "bad")
        self._arrived(flooder, neighbour, DEPLOYMENT, data)
        self.loop.after(1.0 / self.per_s, self._flood, flooder, neighbour, until)

    def _publish(self, author: int, topic: str, data: bytes) -> None:
        self._note(author, data)
        self._pass_on(author, -1, topic, data)

    def _note(self, node: int, data: bytes) -> None:
        if node >= self.flooders:
            self.reached[data] += 1
            self.last[data] = self.loop.now

    def _pass_on(self, node: int, source: int, topic: str, data: bytes) -> None:
        for other in self.mesh.neighbours[node]:
            if other != source:
                self.loop.after(WORLD.draw(self.chance), self._arrived, node, other, topic, data)

    def _arrived(self, source: int, node: int, topic: str, data: bytes) -> None:
        # A flooder passes nothing on: whoever relies on it alone hears nothing.
        if node < self.flooders:
            return
        now, name = self.loop.now, str(source)
        scores = self.scores[node]
        if scores.get_score(name, now).is_banned(now):
            return
        judged = self.admissions[node].judge_message(name, topic, data, now)
        if judged.verdict is GossipVerdict.ACCEPT:
            # What a node has published itself comes back to it.
            if data.split(b"|")[1] != str(node).encode():
                self._note(node, data)
                self._pass_on(node, source, topic, data)
        else:
            scores.record_verdict(name, judged.check, judged.verdict is GossipVerdict.REJECT, now)

    def _banned(self) -> float:
        now = self.loop.now
        found = [
            self.scores[other].get_score(str(number), now).is_banned(now)
            for number in range(self.flooders)
            for other in self.mesh.neighbours[number]
            if other >= self.flooders
        ]
        return sum(found) / len(found) if found else 0.0
