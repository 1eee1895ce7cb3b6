"""How long until all members know a piece of news, what each sends for it, and how deaths are noticed."""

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
