"""A network cut in two and joined again, and one in which members die and come back all the time.

After a cut of 120 s between two halves of 6, 20 or 50 members, all know each other again within 1.0 s. `member_heal_s`
decides that.
"""

from __future__ import annotations

from dataclasses import dataclass

from bench.sim.links import WORLD, Delays
from bench.sim.members import Members
from node.network.claims import PRESENT_STATES, MemberState


@dataclass(frozen=True, slots=True)
class Healed:
    """`lost_s`: until both halves held each other for gone, as far as they came to; `healed_s`: from joining again
    until each held all for there; None: not within the time. `wrongly`: pairs of one half that held each other for
    gone."""

    lost: float
    healed_s: float | None
    wrongly: int


def heal(
    count: int,
    seed: int,
    *,
    cut_s: float = 120.0,
    within_s: float = 120.0,
    loss: float = 0.0,
    delays: Delays = WORLD,
) -> Healed:
    """Cut the network into halves for so long, and watch them find together."""
    world = Members(count, seed, loss=loss, delays=delays)
    names = world.common.order
    world.loop.run(1.0)
    world.links.sides = {name: index % 2 for index, name in enumerate(names)}
    world.loop.run(1.0 + cut_s)
    gone = wrongly = 0
    for name in names:
        roster = world.nodes[name].roster
        for key in roster.away:
            if world.links.sides[key] == world.links.sides[name]:
                wrongly += 1
            else:
                gone += 1
    world.links.sides = {}
    begun = world.loop.now
    healed: float | None = None
    while world.loop.now < begun + within_s:
        world.loop.run(world.loop.now + 0.5)
        if all(
            not world.nodes[name].roster.away and not world.nodes[name].roster.suspected for name in names
        ):
            healed = world.loop.now - begun
            break
    return Healed(gone / (count * count / 2), healed, wrongly)


@dataclass(frozen=True, slots=True)
class Churned:
    """Over the time: deaths; those noticed by all that were there, in seconds (mean); who was held for gone though it
    was there: pairs at the moments that were looked at, as a part of all; messages of a member a second."""

    deaths: int
    stale: float
    wrongly: float
    sends_each_s: float
    claims_each: float


def churn(
    count: int,
    seed: int,
    *,
    dying: float = 0.01,
    away_s: float = 60.0,
    seconds: float = 120.0,
    loss: float = 0.2,
) -> Churned:
    """Let a part of all members die each minute, and come back."""
    world = Members(count, seed, loss=loss)
    names = world.common.order
    deaths = looked = 0
    stale = wrongly = 0
    died_at: dict[str, float] = {}
    pause_s = 60.0 / (count * dying)
    next_death = pause_s
    back: list[tuple[float, str]] = []
    for second in range(1, int(seconds) + 1):
        world.loop.run(float(second))
        while next_death <= second:
            next_death += pause_s
            name = world.chance.choice(names)
            if name not in world.dead:
                deaths += 1
                world.dead.add(name)
                died_at[name] = float(second)
                back.append((second + away_s, name))
        while back and back[0][0] <= second:
            world.back(back.pop(0)[1])
        if second % 10 == 0:
            for observer in world.chance.sample(names, min(count, 100)):
                if observer in world.dead:
                    continue
                roster = world.nodes[observer].roster
                for name in names:
                    looked += 1
                    member = roster.get(name)
                    there = member is not None and member.claim.state in PRESENT_STATES
                    long_dead = name in world.dead and second - died_at[name] > 30.0
                    stale += there and long_dead
                    wrongly += (
                        name not in world.dead
                        and member is not None
                        and member.claim.state is MemberState.GONE
                    )
    sends = sum(world.sent.values())
    return Churned(
        deaths, stale / max(1, looked), wrongly / max(1, looked), sends / count / seconds,
        world.claims_sent / max(1, sends),
    )  # fmt: skip
