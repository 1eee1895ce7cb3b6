"""Writes plans to the database, and wakes the workers that act on them. It makes no decisions."""

import logging
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from itertools import zip_longest
from typing import TypeGuard

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import Statement
from capabilities.statement_columns import build_reason_columns
from deployments.addresses.publishing import transfer_publications
from deployments.allocations.services.lifecycle import (
    abandon_instances,
    request_first_attempts,
    request_instances_stop,
    write_off_allocations,
)
from deployments.allocations.services.wakeups import wake_nodes
from deployments.arrays.task_deployments import wake_array
from deployments.backups.recovery import (
    abandon_recovery,
    adopt_restored_volumes,
    start_recovery_restores,
)
from deployments.costs.services.meter import suspend_spans
from deployments.engine import instances
from deployments.engine import plan as actions
from deployments.engine.effects import derive_desired_state, makes_checkpoint_due, predict_facts_after
from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import Action, StepPlan, list_machine_names, list_service_names
from deployments.engine.rules.evictions import choose_news
from deployments.engine.rules.retirement import choose_displacement_news
from deployments.engine.rules.wording import (
    build_pause_event,
    build_retirement_event,
    find_lost_files_warning,
)
from deployments.engine.update import active_update
from deployments.models import LOCK_ORDER, Allocation, Deployment, Job, Part
from deployments.models.allocation import PAUSED_INSTANCE
from deployments.queue.services import queue
from deployments.remote.services.parts import push_desired_to_parts, release_part
from deployments.results.checkpoints import discard_results, request_checkpoints
from deployments.rules import states
from deployments.rules.events import EventKind, News
from deployments.rules.failures import Cause
from deployments.rules.outcomes import derive_outcome
from deployments.rules.states import Desired, Status
from deployments.services.pause_marks import mark_asleep
from deployments.services.stop import ADVANCE_TASK, request_deployment_stop
from deployments.services.succession import record_abandoned_succession, transfer_hook
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.statements.absences import ServicesWrittenOff, SiteCountsAsLost
from deployments.statements.lists import split_reasons
from deployments.statements.replacement import StartingBeside, StoppingPredecessor
from deployments.statements.requests import InstanceReplacedBy, ReplacedByDeployment
from deployments.statements.status import CapacityReserved
from deployments.statements.steps import StandbyTakesOver
from deployments.versions.selectors import load_version_ensemble
from node.logger.rules.context import bind_log_ids
from node.logger.rules.spans import add_span_event
from node.machines.services.disk_usage import remove_kept_containers
from node.machines.services.ledger import release_reservations
from node.wake import enqueue_on_commit

logger = logging.getLogger(__name__)
CLEAN_UP_TASK = "workers.tasks.execute.clean_up"
REMOTE_CAPACITY_TASK = "workers.tasks.orchestrate.room_elsewhere"


def apply_plans(plans: Mapping[Deployment, StepPlan], now: datetime) -> None:
    """Apply the plans of locked deployments, except for placement actions, which `Bidder` applies."""
    queues = [
        [(deployment, action) for action in plan.actions if not isinstance(action, actions.PlacementAction)]
        for deployment, plan in plans.items()
    ]
    # Take the next action of every plan together. Writes are batched, and each plan keeps its own order.
    for next_actions in zip_longest(*queues):
        batch = [pair for pair in next_actions if pair is not None]
        _apply_launch_actions(batch)
        for deployment, action in batch:
            _apply_action(deployment, plans[deployment].facts, action, now)
    for deployment, plan in plans.items():
        if isinstance(plan.placement_action, actions.Commit):
            record_timeline_event(deployment, EventKind.BID, plan.placement_action.reason)
    _save_changed_fields(
        {deployment: _record_status_change(deployment, plan, now) for deployment, plan in plans.items()}
    )
    for series in {deployment.series for deployment, plan in plans.items() if _starts_or_ends(plan)}:
        wake_array(series)
    for deployment, plan in plans.items():
        if plan.expected.ended:
            _wake_dependents(deployment, plan.expected)
        broadcast_deployment_change(
            deployment, {instance.machine.id for instance in plan.facts.live if not instance.site}
        )
    cleanups = [
        (instance.machine.id, deployment.pk)
        for deployment, plan in plans.items()
        if plan.expected.ended
        for instance in plan.expected.instances
        if not instance.site
    ]
    wake_nodes(cleanups, CLEAN_UP_TASK)


def _apply_launch_actions(batch: Sequence[tuple[Deployment, Action]]) -> None:
    """Write SwitchOver and Start in bulk, because every launch has these two actions."""
    serving: list[str] = []
    starting: list[Allocation] = []
    for deployment, action in batch:
        if _is_first_to_serve(action):
            serving.extend(action.keys)
        elif isinstance(action, actions.Start):
            starting.extend(
                Allocation(
                    pk=instance.key,
                    deployment=deployment,
                    attempt=instance.attempt,
                    node_id=instance.machine.id,
                )
                for instance in action.instances
            )
    if serving:
        instances.mark_serving(Allocation.objects.filter(pk__in=serving))
    if starting:
        request_first_attempts(starting)


def _is_first_to_serve(action: Action) -> TypeGuard[actions.SwitchOver]:
    return isinstance(action, actions.SwitchOver) and all(instance.current for instance in action.instances)


def _apply_action(deployment: Deployment, facts: DeploymentFacts, action: Action, now: datetime) -> None:
    match action:
        case actions.InstanceAction():
            _apply_instance_action(deployment, facts, action, now)
        case actions.MarkLost():
            Part.objects.filter(deployment=deployment, site=action.site).update(lost_at=now)
            suspend_spans(deployment.pk, action.site, facts.parts[action.site].heard_at)
            machines = list_machine_names(
                instance for instance in facts.instances if instance.site == action.site
            )
            event = SiteCountsAsLost(action.name, machines, action.reason)
            record_timeline_event(deployment, EventKind.RECOVERY, event, site=action.site)
        case actions.ReleasePart():
            release_part(deployment, action.site, now)
        case actions.Enqueue():
            queue.enqueue_deployment(deployment, list(action.lines), max_wait_s=action.max_wait_s)
        case actions.Explain() if not facts.launching and action.reason not in split_reasons(facts.reason):
            # Every failed round repeats its explanation. Record only what the status does not show already.
            record_timeline_event(deployment, EventKind.RECOVERY, action.reason)
        case actions.UpdateAction():
            active_update.set_update_state(deployment, action, now)
        case actions.StartMove():
            active_update.start_notice_move(deployment, action, now)
        case actions.CopyVolumes() | actions.FinishVolumeCopy():
            active_update.apply_copy_action(deployment, action)
        case actions.RecoveryAction():
            _apply_recovery_action(deployment, facts, action, now)
        case actions.WidenPlacement():
            active_update.widen_placement(deployment, action.reason, now)
        case actions.StopPredecessors():
            _stop_predecessors(deployment, facts, action.reason, now)
        case actions.AllowQueueing():
            after = predict_facts_after(facts, action, now)
            _save_fields(
                deployment, queue_wanted=True, queue_until=after.queue_until, deadline_at=after.deadline_at
            )
        case actions.Suspend():
            _suspend(deployment, action.reason, now)
        case actions.Fail():
            _save_fields(deployment, desired=Desired.STOP, **build_reason_columns(action.reason, "failure"))
            if action.given_back:
                Job.objects.filter(pk=deployment.pk).update(lapsed=True)
            if action.sleeps_on:
                mark_asleep(deployment, now)


def _suspend(deployment: Deployment, reason: Statement, now: datetime) -> None:
    _save_fields(deployment, desired=Desired.STOP)
    if deployment.site and deployment.instances.filter(PAUSED_INSTANCE).exists():
        _save_fields(deployment, asleep_at=now)  # protects the job from pruning
    record_timeline_event(deployment, EventKind.SHUTDOWN, reason)


def _apply_recovery_action(
    deployment: Deployment, facts: DeploymentFacts, action: actions.RecoveryAction, now: datetime
) -> None:
    if isinstance(action, actions.RestoreVolumes):
        start_recovery_restores(deployment, action.recovery, now)
        return
    if isinstance(action, actions.AdoptVolumes):
        adopt_restored_volumes(deployment, action.recovery, now)
    else:
        abandon_recovery(deployment, action.recovery)
    after = predict_facts_after(facts, action, now)
    _save_fields(deployment, deadline_at=max(deployment.deadline_at, after.deadline_at))
    deployment.updates.filter(pk=deployment.update_id or 0).update(changed_at=now)


def _apply_instance_action(
    deployment: Deployment, facts: DeploymentFacts, action: actions.InstanceAction, now: datetime
) -> None:
    rows = Allocation.objects.filter(pk__in=action.keys)
    sites = {instance.site for instance in action.instances if instance.site}
    held = [instance for instance in action.instances if instance.desired is Desired.HOLD]
    if held and derive_desired_state(action) in states.WANTED:
        record_timeline_event(deployment, EventKind.COMMIT, CapacityReserved(len(held)))
    if isinstance(action, actions.EndAction) and action.interruption:
        rows.update(interruption=action.interruption)
    if due := [
        instance.key for instance in action.instances if makes_checkpoint_due(facts, instance, action)
    ]:
        request_checkpoints(due)
    services, machines = list_service_names(action.instances), list_machine_names(action.instances)
    event: Statement
    match action:
        case actions.Start():
            return  # see `_apply_launch_actions`
        case actions.WriteOff():
            write_off_allocations(rows, action.cause, str(action.reason), now)
            kind = EventKind.SHUTDOWN if action.cause == Cause.UNCONFIRMED else EventKind.RECOVERY
            event = ServicesWrittenOff(services, machines, action.reason, action.cause)
            record_timeline_event(deployment, kind, event, cause=action.cause)
            return
        case actions.Abandon():
            abandon_instances(rows, str(action.reason), now)
            event = ServicesWrittenOff(services, machines, action.reason, Cause.ABANDONED)
            record_timeline_event(deployment, EventKind.RECOVERY, event, cause=Cause.ABANDONED)
            return
        case actions.Prepare():
            instances.request_preparation(rows)
        case actions.RunBeside():
            instances.run_beside_predecessors(deployment, rows)
            instances.inject_peer_addresses(deployment, rows)
            record_timeline_event(deployment, EventKind.UPDATE, StartingBeside(services))
        case actions.SwitchOver():
            if not _is_first_to_serve(action):
                instances.switch_over(deployment, rows)
            instances.inject_peer_addresses(deployment, rows)
        case actions.ActivateStandby():
            rows.update(spare=False)
            first = action.instances[0]
            event = StandbyTakesOver(first.node, first.machine.name, action.reason)
            record_timeline_event(deployment, EventKind.RECOVERY, event)
        case actions.Resume():
            instances.resume_ended(deployment, rows, now)
        case actions.Evict():
            request_instances_stop(rows, Desired.STOP, action.reason)
            rows.update(evicted=True)
            news = choose_news(action.instances[0])
            record_timeline_event(deployment, EventKind.RECOVERY, build_pause_event(facts, action), news=news)
        case actions.Stop():
            request_instances_stop(rows, Desired.STOP, action.reason)
        case actions.Retire():
            kind = EventKind.UPDATE if deployment.update_id else EventKind.RECOVERY
            news = choose_displacement_news(action.instances)
            record_timeline_event(deployment, kind, build_retirement_event(action), news=news)
            if lost_files := find_lost_files_warning(facts, action):
                record_timeline_event(deployment, EventKind.NOTICE, lost_files)
            if action.discards_results:
                discard_results(rows)
            if isinstance(action, actions.Drop):
                rows.update(current=False)
            request_instances_stop(rows, Desired.RETIRE, action.reason)
        case actions.Discard():
            release_reservations(action.keys)
            rows.delete()
        case actions.LiftLease():
            rows.update(leased=False)
    if sites:
        # Lifting a lease needs no new confirmation, so the instances keep their generation.
        changed_rows = None if isinstance(action, actions.LiftLease) else rows
        push_desired_to_parts(deployment, sites, derive_desired_state(action), now, changed_rows)


def _stop_predecessors(
    deployment: Deployment, facts: DeploymentFacts, reason: Statement, now: datetime
) -> None:
    running = [predecessor.id for predecessor in facts.predecessors if not predecessor.stopping]
    # A predecessor may itself be locking older ones. Always locking the newest first avoids a deadlock.
    rows = Deployment.objects.select_for_update(no_key=True).filter(pk__in=running).order_by(*LOCK_ORDER)
    for old in list(rows):
        request_deployment_stop(old, ReplacedByDeployment(str(deployment.owner)), actor=deployment.owner.did)
        # Remove its containers, or every version would leave a set on disk. `start` creates new ones.
        instances.request_stop(
            old, old.instances.all(), Desired.RETIRE, InstanceReplacedBy(deployment.pk), now
        )
        remove_kept_containers(deployment_id=old.pk)
        record_timeline_event(
            deployment, EventKind.NOTICE, StoppingPredecessor(old.name, old.pk, reason), stopped=old.pk
        )
        if old.completed_at:  # it was asleep, so it will not end again and wake its successor
            enqueue_on_commit(ADVANCE_TASK, deployment.pk, queue="orchestrator")
    transfer_hook(deployment, running)
    # Extend the deadline, so that it cannot expire between the predecessor's stop and this deployment's start.
    _save_fields(
        deployment,
        deadline_at=max(deployment.deadline_at, now + timedelta(seconds=NUMBERS.commit_lifetime_s / 2)),
    )


def _complete_succession(deployment: Deployment, now: datetime) -> None:
    """Unlink the ended predecessors, so that starting one of them again does not block this deployment."""
    predecessors = deployment.predecessors
    _save_fields(deployment, predecessors=[])
    if not deployment.site:
        transfer_publications(deployment, load_version_ensemble(deployment.version_id), predecessors, now)


def _record_status_change(deployment: Deployment, plan: StepPlan, now: datetime) -> dict[str, object]:
    """Record a status change on the timeline, and return the field values that the caller has to save."""
    before, after = plan.facts, plan.expected
    if deployment.predecessors and not before.predecessors and before.desired is Desired.RUN:
        _complete_succession(deployment, now)
    if not after.queued:
        queue.dequeue_deployment(deployment)
    values: dict[str, object] = {"reasons": list(after.reasons), "running_at": after.running_at}
    if after.reason != deployment.reason_statement:
        values |= build_reason_columns(after.reason)
    if after.waits_for_machine != before.waits_for_machine:
        values["waits_for_machine"] = after.waits_for_machine or None
    if after.status is not before.status:
        values |= {"status": after.status.value, "updated_at": now}
        data = {"from": before.status.value, "to": after.status.value}
        if after.reason:
            data["reason"] = str(after.reason)
        news = News.END if after.ended else None
        record_timeline_event(deployment, EventKind.STATUS, plan.news, news=news, **data)  # type: ignore[arg-type]
        with bind_log_ids(deployment=deployment.pk):
            logger.info(
                "%s: %s -> %s: %s", deployment, before.status, after.status, after.reason or plan.news
            )
        add_span_event("status", status=after.status.value)
    if after.ended:
        unconfirmed = any(instance.cause == Cause.UNCONFIRMED for instance in after.instances)
        stopped = after.desired is Desired.STOP
        ran = after.running_at is not None or after.asleep
        values["outcome"] = derive_outcome(after.status, stopped=stopped, ran=ran, unconfirmed=unconfirmed)
        values["completed_at"] = now
    return values


def _starts_or_ends(plan: StepPlan) -> bool:
    before, after = plan.facts, plan.expected
    return after.ended or (after.status is not before.status and after.status is Status.PROVISIONING)


def _wake_dependents(deployment: Deployment, facts: DeploymentFacts) -> None:
    """Wake the deployments that wait for one that has ended."""
    if any(instance.site for instance in facts.instances) and queue.has_queued_deployments():
        enqueue_on_commit(REMOTE_CAPACITY_TASK, str(deployment.orchestrator_id), queue="orchestrator")
    if spared := [predecessor.id for predecessor in facts.predecessors if not predecessor.stopping]:
        record_abandoned_succession(deployment, spared)
    if facts.desired is Desired.STOP:
        same_name = Deployment.objects.filter(
            owner=deployment.owner_id, name=deployment.name, completed_at=None
        )
        for key, predecessors in same_name.values_list("pk", "predecessors"):
            if deployment.pk in predecessors:
                enqueue_on_commit(ADVANCE_TASK, key, queue="orchestrator")


def _save_fields(deployment: Deployment, **values: object) -> None:
    _save_changed_fields({deployment: values})


def _save_changed_fields(new_values: Mapping[Deployment, Mapping[str, object]]) -> None:
    """Write changed values to the database and the model objects. Identical changes share one UPDATE."""
    changes: dict[Deployment, dict[str, object]] = {}
    for deployment, values in new_values.items():
        change = {name: value for name, value in values.items() if getattr(deployment, name) != value}
        if change:
            changes[deployment] = change
    while changes:
        change = next(iter(changes.values()))
        batch = [deployment for deployment, other in changes.items() if other == change]
        Deployment.objects.filter(pk__in=[deployment.pk for deployment in batch]).update(**change)
        for deployment in batch:
            for name, value in changes.pop(deployment).items():
                setattr(deployment, name, value)
