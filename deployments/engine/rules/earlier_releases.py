"""The rules that treat sites of releases before 0.3 differently. `Facts.prepared` and `engine/fitting.py` do so, too.

Such a site cannot change a part: it commits, starts, leases and stops all of it at once, and prepares nothing. As an
orchestrator it expects the same of its provider. docs/upgrade.md calls these parts and jobs *whole*.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import Facts, Unplaced
from deployments.engine.plan import Action, StopPredecessors
from deployments.engine.rules.groups import given_up
from deployments.engine.subjects import Instance
from deployments.rules.states import WANTED, PartState

EARLIER: Final = "runs an earlier release"


def whole_parts(facts: Facts, now: datetime) -> Iterator[Action]:
    """Retire all of a part that a new version changes, if its site cannot change a part."""
    if facts.update is None and not any(map(facts.outdated, facts.active)):
        return
    nodes = facts.nodes_of(facts.missing)
    for site in dict.fromkeys(one.site for one in facts.active if one.node in nodes and facts.whole(one)):
        there = (one for one in facts.instances if one.site == site and one.desired in WANTED)
        name = facts.parts[site].name
        yield from given_up(f"the update is stop-first: {name} {EARLIER}", there)


def refused(facts: Facts) -> tuple[Instance, ...]:
    """Return the instances of the sites that have refused their start, which only such a site does."""
    return tuple(one for one in facts.active if one.site and facts.parts[one.site].state is PartState.REFUSED)


def gap(facts: Facts, new: Instance) -> str:
    """Return why a new instance cannot run beside the one that it replaces, or ""."""
    return f"{facts.parts[new.site].name} {EARLIER}" if facts.whole(new) else ""


def not_resumable(facts: Facts, ended: Instance) -> str:
    """Return why an instance cannot start again where it was, or ""."""
    if not facts.whole(ended) or any(one.site == ended.site and one.active for one in facts.live):
        return ""
    return f"{facts.parts[ended.site].name} {EARLIER}, which has let its part go"


def unprepared(facts: Facts) -> str:
    """Return why a deployment stops its predecessors without being prepared, or ""."""
    names = ", ".join(sorted({facts.parts[one.site].name for one in facts.active if facts.whole(one)}))
    return names and f"the replacement is stop-first: {names} {EARLIER}, which prepares nothing"


def lends_no_room(facts: Facts) -> bool:
    """Say whether a predecessor has room that its successor gets only after its end."""
    return any(one.whole for one in facts.predecessors)


def make_room(facts: Facts, unplaced: Unplaced) -> Iterator[Action]:
    """Stop the predecessors of a launch that has no place, if they cannot lend it their room."""
    if unplaced.may_wait and any(one.whole and not one.stopping for one in facts.predecessors):
        yield StopPredecessors(
            "the replacement is stop-first: a site of an earlier release has room only afterwards"
        )


def leased_as_a_whole(facts: Facts, leased: Iterable[Instance]) -> set[str]:
    """Return the sites on which one instance that keeps its lease keeps that of all others."""
    return {one.site for one in leased if facts.whole(one) and one.redeploy}


def sends_volumes(facts: Facts, one: Instance) -> bool:
    """Say whether the volumes of an instance can leave its site."""
    return not facts.whole(one)


def monitored_s(facts: Facts, one: Instance) -> float:
    """Return how long an instance has to stay up at least before its update ends.

    Release 0.1 reports only that a service runs, which is also true for a moment of one that ends at once.
    """
    return NUMBERS.allocation_up_again_s if facts.whole(one) else 0.0


def whole_job(facts: Facts) -> bool:
    """Say whether this is a job that fails and ends only as a whole, because its orchestrator expects that."""
    return facts.job is not None and facts.job.whole


def job_fenced(facts: Facts) -> bool:
    """Say whether a node that is cut off ends the instances of such a job."""
    return (
        facts.job is not None
        and facts.job.lease_s > 0
        and all(one.redeploy for one in facts.version.values())
    )
