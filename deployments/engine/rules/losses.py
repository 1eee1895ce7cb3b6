"""Handles lost nodes and sites.

An unreachable instance may still run. So it is written off (recorded as failed) only once it must have stopped by
itself. A provider stops its leased instances when it loses contact with the orchestrator. A disconnected node of
this site stops those with `failure_recovery: redeploy` (`workers.runtime.fencing`). Each side uses its own clock.
"""

from collections.abc import Iterator
from datetime import datetime

from capabilities.rules.statements import Statement
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import Action, MarkLost, WriteOff
from deployments.engine.rules.batches import group_instances
from deployments.engine.rules.phases import Phase
from deployments.engine.subjects import Instance
from deployments.remote.rules.leases import compute_lost_timeout
from deployments.rules.failures import Cause
from deployments.rules.recovery_stages import is_node_lease_expired
from deployments.rules.states import PartState
from deployments.statements.absences import OwnMachineLost, SiteAgreementEnded, SiteLeaseOver, SiteSilent


def mark_silent_sites_lost(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Mark a site as lost once it has been silent for longer than any lease that it may hold."""
    awaited = (*facts.live, *filter(facts.may_be_resumed, facts.instances), *facts.due_checkpoints.values())
    started = (instance for instance in awaited if instance.site and instance.phase is not Phase.HELD)
    for site, instances in group_instances(started, lambda instance: instance.site).items():
        part = facts.parts[site]
        # An ended part sends no reports, however long its results take to come home.
        if part.state is PartState.ENDED and part.is_reachable:
            continue
        # Status polls renew the lease during the launch, and later only if no instance is leased permanently.
        leased = [instance for instance in instances if instance.leased]
        has_permanent_lease = any(instance.redeploy for instance in leased)
        polls_renew_lease = bool(leased) and (facts.launching or not has_permanent_lease)
        # A new network plan does not count: it grants no lease, and it changes exactly when a site goes silent.
        only_plan_changed = part.generation == part.plan_generation
        has_pending_request = part.observed_generation < part.generation and not only_plan_changed
        timeout = compute_lost_timeout(starts=has_pending_request or polls_renew_lease, slack=part.slack)
        # This site could not receive reports while it was stalled itself.
        listening_since = max(part.heard_at, facts.awake_at or part.heard_at)
        if part.lost_at is None and now - listening_since > timeout:
            silence = SiteSilent((now - part.heard_at).total_seconds(), part.trouble)
            yield MarkLost(part.abandoned or silence, site, part.name)


def write_off_lost_instances(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Record as failed the instances on a lost node or site that can no longer be running."""
    for machine, instances in group_instances(facts.live, lambda instance: instance.machine).items():
        if not machine.site:
            lost_instances = tuple(
                instance
                for instance in instances
                if is_node_lease_expired(machine.lost_at, now) and _is_fenced(facts, instance)
            )
            reason: Statement = OwnMachineLost(machine.name)
        elif (part := facts.parts[machine.site]).lost_at is None:
            continue
        elif part.abandoned:
            lost_instances, reason = instances, part.abandoned
        else:
            lost_instances = tuple(instance for instance in instances if instance.leased)
            reason = SiteLeaseOver(part.name)
        if lost_instances:
            cause = Cause.AGREEMENT_ENDED if isinstance(reason, SiteAgreementEnded) else Cause.NODE_LOST
            yield WriteOff(reason, lost_instances, cause)


def _is_fenced(facts: DeploymentFacts, instance: Instance) -> bool:
    """Return whether an instance cannot be running on a disconnected node. A pinned instance keeps running."""
    return not instance.begun or instance.fenced
