"""The parts on other sites: their leases, and their end."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import Facts
from deployments.engine.plan import Action, LiftLease, Release
from deployments.engine.rules import earlier_releases
from deployments.engine.subjects import Part
from deployments.rules.states import Desired, PartState


def lift_leases(facts: Facts, now: datetime) -> Iterator[Action]:
    """Take the lease from started instances that the ensemble wants to stay where they are."""
    if facts.launching:
        return
    leased = [one for one in facts.active if one.site and one.leased and one.desired is Desired.RUN]
    bound = earlier_releases.leased_as_a_whole(facts, leased)
    staying = (one for one in leased if one.site not in bound and not one.redeploy)
    if started := tuple(one for one in staying if facts.confirmed(one)):
        yield LiftLease("they have started, and do not move if their site is lost", started)


def release(facts: Facts, now: datetime) -> Iterator[Action]:
    """End the part of each site of which nothing is wanted."""
    wanted = {one.site for one in facts.active}
    for site, part in facts.parts.items():
        if site not in wanted and part.state not in (PartState.REVERTING, PartState.ENDED):
            yield Release("nothing is wanted of it", site, part.name)


def awaited(part: Part, now: datetime) -> bool:
    """Say whether the end of a part is still awaited: for a limited time, and for less if its site does not answer."""
    if part.state is not PartState.REVERTING or part.stop_asked_at is None:
        return False
    most_s = NUMBERS.part_stop_unreachable_s if part.tries else NUMBERS.part_stop_max_s
    return now <= part.stop_asked_at + timedelta(seconds=min(most_s, NUMBERS.part_stop_max_s))
