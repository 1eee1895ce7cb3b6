"""How long until all members know a piece of news, what each sends for it, and how deaths are noticed.

The table has the seconds until members know a change, and the messages that each member sends for it. "At rest" is the
messages that each sends in a second when nothing changes. README.md has the time for all of 10,000.

    members              loss   half   99 %   all    messages   at rest
    10                   0      0.08   0.12   0.15   18.1       1.9
    100                  0      0.16   0.35   0.41   18.3       2.1
    1,000                0      0.27   0.45   0.52   18.3       2.0
    100                  20 %   0.19   0.43   0.44   16.1       5.5
    1,000                20 %   0.35   0.57   0.65   16.4       4.7
    10,000               20 %   0.44   0.67          16.8       4.3
    1,000                40 %   0.44   0.69   0.82   16.1       5.0
    1,000, delay 15 ms   20 %   0.19   0.40   0.45   16.6       4.6
    1,000, delay 0.5 ms  0      0.08   0.28   0.30   18.3       2.0

`member_claim_sends` decides how many members a change misses at 20 % loss: one in ten million with 20, and three in a
million with 16. A missed member learns the change when tables are compared (`member_sync_s`). `member_probe_tries`, and
`member_view_tries` beyond 100 members, decide how often a lost packet is taken for a dead member. With 3 tries, that is
one probe in 50,000 at 20 % loss.

Beyond 100 members, each opens about two new connections a minute. A known peer gets digests of the table (1.3 KB) and
the parts that differ. A new one gets the whole table, which is 3 MB for 10,000 members.

    members   loss        the first notices a death   all notice it
    5         0           13.1 s                      13.2 s
    5         20 %        13.9 s                      13.9 s
    100       0 or 20 %   12.1 s                      12.6 s
    300       0           18.0 s                      18.4 s
    1,000     0           22.0 s                      22.6 s

No living member is declared dead. A suspicion lasts `member_suspicion_factor` periods times the logarithm of the number
of members.
"""

from __future__ import annotations

from dataclasses import dataclass

from bench.sim.links import WORLD, Delays
from bench.sim.members import Members
from node.network.claims import MemberState

SETTLE_S = 1.0


@dataclass(frozen=True, slots=True)
class Spread:
    """Seconds until half, 99 of 100 and all knew it; None: not within the time that was given."""

    half_s: float | None
    most_s: float | None
    all_s: float | None
    missing: int
    sends_each: float
    probes_each_s: float


def spread(
    count: int, seed: int, *, loss: float = 0.2, delays: Delays = WORLD, within_s: float = 12.0
) -> Spread:
    """Let one member say something new, and watch it go round."""
    world = Members(count, seed, loss=loss, delays=delays)
    world.loop.run(SETTLE_S)
    world.sent.clear()
    teller = world.nodes["m0"]
    world.post("m0", teller.announce(world.loop.now))
    told = teller.me.incarnation
    begun = world.loop.now
    knowing: dict[str, float] = {}

    def heard(name: str) -> None:
        member = world.nodes[name].roster.get("m0")
        if member is not None and member.claim.incarnation >= told:
            knowing.setdefault(name, world.loop.now - begun)

    world.heard = heard
    world.loop.run(begun + within_s, stop=lambda: len(knowing) == count - 1)
    times = sorted(knowing.values())
    took_s = world.loop.now - begun
    # What is still to be sent is sent, so that the cost is all of it.
    world.loop.run(world.loop.now + 2.0)
    total_s = took_s + 2.0

    def when(part: float) -> float | None:
        index = int(part * (count - 1)) - 1
        return times[index] if index < len(times) else None

    others = sum(world.sent[kind] for kind in ("ping", "ack", "ask", "nack"))
    return Spread(
        when(0.5), when(0.99), when(1.0), count - 1 - len(times),
        world.sent["gossip"] / count, others / count / total_s,
    )  # fmt: skip


@dataclass(frozen=True, slots=True)
class Death:
    """Seconds until the first and the last of the others held a dead member for gone; who was wrongly held so."""

    first_s: float
    all_s: float
    wrongly: int


def death(
    count: int, seed: int, *, loss: float = 0.2, delays: Delays = WORLD, within_s: float = 90.0
) -> Death:
    """Kill one member and watch the others notice."""
    world = Members(count, seed, loss=loss, delays=delays)
    world.loop.run(SETTLE_S)
    world.dead.add("m1")
    begun = world.loop.now
    knowing: dict[str, float] = {}
    wrongly: set[str] = set()

    def heard(name: str) -> None:
        roster = world.nodes[name].roster
        for key in roster.away:
            if key != "m1":
                wrongly.add(key)
            elif world.holds(name, key) is MemberState.GONE:
                knowing.setdefault(name, world.loop.now - begun)

    world.heard = heard
    world.loop.run(begun + within_s, stop=lambda: len(knowing) == count - 1)
    times = sorted(knowing.values()) or [float("inf")]
    last = times[-1] if len(times) == count - 1 else float("inf")
    return Death(times[0], last, len(wrongly))
