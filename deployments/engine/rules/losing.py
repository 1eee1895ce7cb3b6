"""Lost nodes and sites. Silence proves nothing, so only what must have ended by itself is written off.

A site ends its leased instances when it hears nothing of the orchestrator. A node of this site that is cut off ends
those with `failure_recovery: redeploy` (`workers.runtime.fencing`). Each side counts on its own clock.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import Facts
from deployments.engine.plan import Action, MarkLost, WriteOff
from deployments.engine.rules import earlier_releases
from deployments.engine.rules.groups import grouped
from deployments.engine.rules.phases import Phase
from deployments.engine.subjects import Instance, Part
from deployments.remote.rules.leases import patience
from deployments.rules.failures import Cause
from deployments.storage.recovery.rules import lease_over
from node.pages.rules.formats import format_time_span


def silent_sites(facts: Facts, now: datetime) -> Iterator[Action]:
    """Count a site with instances as lost when it has been silent for longer than any lease that it may have."""
    begun = (one for one in facts.live if one.site and one.phase is not Phase.HELD)
    for site, there in grouped(begun, lambda one: one.site).items():
        part = facts.parts[site]
        # Requests for its state renew the lease only if no instance keeps that for ever.
        lasting = [one.redeploy for one in there if one.leased]
        # The plan of the network gives no lease, and it changes just when a site goes silent.
        asked = part.observed_generation < part.generation != part.plan_generation
        starts = asked or (bool(lasting) and (facts.launching or not any(lasting)))
        silent = now - part.heard_at
        listened = now - max(part.heard_at, facts.awake_at or part.heard_at)
        if part.lost_at is None and listened > patience(starts=starts, slack=part.slack):
            why = f"silent for {format_time_span(silent.total_seconds())}: {part.trouble or 'no reports'}"
            yield MarkLost(why, site, part.name)


def on_lost_machines(facts: Facts, now: datetime) -> Iterator[Action]:
    """Write off the instances that cannot run any more on a lost node or site."""
    for machine, there in grouped(facts.live, lambda one: one.machine).items():
        if not machine.site:
            gone = tuple(one for one in there if lease_over(machine.lost_at, now) and _fenced(facts, one))
            why = f"its node {machine.name} is lost"
        elif (part := facts.parts[machine.site]).lost_at is None:
            continue
        elif why := _given_up(part, now):
            gone = there
        else:
            gone, why = (
                tuple(one for one in there if one.leased),
                f"{part.name} is lost, and its lease is over",
            )
        if gone:
            yield WriteOff(why, gone, Cause.NODE_LOST)


def _fenced(facts: Facts, instance: Instance) -> bool:
    """Say whether an instance does not run on a node that is cut off. A pinned one does, and waits for its node."""
    if earlier_releases.whole_job(facts):
        return earlier_releases.job_fenced(facts)
    return not instance.begun or instance.fenced


def _given_up(part: Part, now: datetime) -> str:
    """Return why a lost site is no longer waited for at all, or "".

    A release before 0.5 fails its job at the limit. A later one does not count its own downtime, and only pauses the
    job, so its work may continue after any silence.
    """
    if part.lost_at is not None and part.offline_limit_s is None:
        silent_s = (now - part.lost_at).total_seconds() - part.downtime_s
        if silent_s > NUMBERS.job_orphaned_earlier_s:
            return f"{part.name} has been silent since {part.heard_at:%Y-%m-%d %H:%M} UTC"
    return part.abandoned
