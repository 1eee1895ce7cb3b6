"""Handles lost nodes and sites, and restores volumes from backups for `failure_recovery: restore`.

An unreachable instance may still run. So it is written off (recorded as failed) only once it must have stopped by
itself. A provider stops its leased instances when it loses contact with the orchestrator. A disconnected node of
this site stops those with `failure_recovery: redeploy` (`workers.runtime.fencing`). Each side uses its own clock.
"""

from collections.abc import Iterator
from datetime import datetime

from capabilities.rules.statements import PlainText, Statement
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import AbandonRestores, Action, AdoptVolumes, MarkLost, RestoreVolumes, WriteOff
from deployments.engine.rules.batches import group_instances, retire_or_discard
from deployments.engine.rules.phases import WAITING, Phase
from deployments.engine.subjects import Instance
from deployments.remote.rules import compute_lost_timeout
from deployments.rules.failures import Cause
from deployments.rules.recovery_stages import RecoveryStage, RecoveryTarget, is_node_lease_expired
from deployments.rules.states import Desired, PartState
from deployments.statements.absences import OwnMachineLost, SiteAgreementEnded, SiteLeaseOver, SiteSilent
from deployments.statements.steps import RestoresComplete, RestoresUnneeded, RestoringVolumes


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


def map_restore_targets(facts: DeploymentFacts) -> dict[str, RecoveryTarget]:
    """Map the ensemble nodes that must not start without their volumes to the machines where they wait."""
    waiting = [instance for instance in facts.list_in_phase(*WAITING) if _may_need_restore(facts, instance)]
    if not waiting or facts.desired is not Desired.RUN:
        return {}
    # Both lists are sorted so that the latest round of each ensemble node wins.
    started = (
        instance for instance in facts.current.values() if instance.begun or instance.desired is Desired.RUN
    )
    last_machine_ids = {instance.node: instance.machine.id for instance in sorted(started, key=_get_round)}
    targets = {}
    for instance in sorted(waiting, key=_get_round):
        machine = instance.machine
        ran_there_last = last_machine_ids.get(instance.node) == machine.id
        targets[instance.node] = RecoveryTarget(machine.id, machine.name, familiar=ran_there_last)
    return targets


def _may_need_restore(facts: DeploymentFacts, instance: Instance) -> bool:
    if instance.site or instance.spare:
        return False
    if facts.move and instance.node in facts.move.origins:
        return False  # the move copies the volumes
    desired = facts.version.get(instance.name)
    return desired is not None and desired.restores and desired.node == instance.node


def _get_round(instance: Instance) -> int:
    return instance.round


def _list_waiting_instances(facts: DeploymentFacts, node: str) -> list[Instance]:
    return [instance for instance in facts.list_in_phase(*WAITING) if instance.node == node]


def abandon_restores(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Abandon failed or unnecessary restores, and retire the instances that wait for them.

    A restore is unnecessary once the lost machine is back, because its data is newer than any backup.
    """
    for node, recovery in facts.recoveries.items():
        if recovery.stage in (RecoveryStage.FAILED, RecoveryStage.NEEDLESS):
            reason = PlainText(recovery.fault) if recovery.fault else RestoresUnneeded(recovery.origin)
            yield AbandonRestores(reason, recovery)
            yield from retire_or_discard(reason, _list_waiting_instances(facts, node))


def advance_restores(facts: DeploymentFacts, now: datetime) -> Iterator[Action]:
    """Restore the volumes once the new instances are prepared, and adopt them once all are complete."""
    for node, recovery in facts.recoveries.items():
        waiting = _list_waiting_instances(facts, node)
        target = recovery.target
        if node in facts.unprepared_nodes or not waiting or any(map(facts.is_unreachable, waiting)):
            continue
        if recovery.stage is RecoveryStage.WANTED:
            yield RestoreVolumes(RestoringVolumes(node, target.name), recovery)
        elif recovery.stage is RecoveryStage.RESTORED:
            yield AdoptVolumes(RestoresComplete(target.name, recovery.origin), recovery)
