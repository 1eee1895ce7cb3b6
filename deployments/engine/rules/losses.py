"""Lost nodes and sites. Silence proves nothing, so only what must have ended by itself is written off.

A site ends its leased instances when it hears nothing of the orchestrator. A node of this site that is cut off ends
those with `failure_recovery: redeploy` (`workers.runtime.fencing`). Each side counts on its own clock.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import Action, MarkLost, WriteOff
from deployments.engine.rules import earlier_releases
from deployments.engine.rules.batches import group_instances
from deployments.engine.rules.phases import Phase
from deployments.engine.subjects import Instance, PartFacts
from deployments.remote.rules.leases import compute_lost_timeout
from deployments.rules.failures import Cause
from deployments.storage.recovery.rules import is_node_lease_expired
from node.pages.rules.formats import format_time_span


def mark_silent_sites_lost(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Count a site with instances as lost when it has been silent for longer than any lease that it may have."""
    started = (instance for instance in facts.live if instance.site and instance.phase is not Phase.HELD)
    for site, instances in group_instances(started, lambda instance: instance.site).items():
        part = facts.parts[site]
        # Requests for its state renew the lease only if no instance keeps that for ever.
        lasting = [instance.redeploy for instance in instances if instance.leased]
        # The plan of the network gives no lease, and it changes just when a site goes silent.
        has_pending_request = part.observed_generation < part.generation != part.plan_generation
        starts = has_pending_request or (bool(lasting) and (facts.launching or not any(lasting)))
        silent = now - part.heard_at
        listened = now - max(part.heard_at, facts.awake_at or part.heard_at)
        if part.lost_at is None and listened > compute_lost_timeout(starts=starts, slack=part.slack):
            reason = f"silent for {format_time_span(silent.total_seconds())}: {part.trouble or 'no reports'}"
            yield MarkLost(reason, site, part.name)


def write_off_lost_instances(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Write off the instances that cannot run any more on a lost node or site."""
    for machine, instances in group_instances(facts.live, lambda instance: instance.machine).items():
        if not machine.site:
            gone = tuple(
                instance
                for instance in instances
                if is_node_lease_expired(machine.lost_at, now) and _is_fenced(facts, instance)
            )
            reason = f"its node {machine.name} is lost"
        elif (part := facts.parts[machine.site]).lost_at is None:
            continue
        elif reason := _find_give_up_reason(part, now):
            gone = instances
        else:
            gone, reason = (
                tuple(instance for instance in instances if instance.leased),
                f"{part.name} is lost, and its lease is over",
            )
        if gone:
            yield WriteOff(reason, gone, Cause.NODE_LOST)


def _is_fenced(facts: DeploymentFacts, instance: Instance) -> bool:
    """Say whether an instance does not run on a node that is cut off. A pinned one does, and waits for its node."""
    if earlier_releases.is_legacy_job(facts):
        return earlier_releases.is_job_fenced(facts)
    return not instance.begun or instance.fenced


def _find_give_up_reason(part: PartFacts, now: datetime) -> str:
    """Return why a lost site is no longer waited for at all, or "".

    A release before 0.5 fails its job at the limit. A later one does not count its own downtime, and only pauses the
    job, so its work may continue after any silence.
    """
    if part.lost_at is not None and part.offline_limit_s is None:
        silent_s = (now - part.lost_at).total_seconds() - part.downtime_s
        if silent_s > NUMBERS.job_orphaned_earlier_s:
            return f"{part.name} has been silent since {part.heard_at:%Y-%m-%d %H:%M} UTC"
    return part.abandoned
