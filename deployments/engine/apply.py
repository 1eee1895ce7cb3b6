"""Writes a plan to the rows, and wakes the workers for what has to happen outside. It decides nothing."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from itertools import zip_longest
from typing import TypeGuard

from capabilities.config.numbers import NUMBERS
from deployments.access.open.publishing import publications_pass_on
from deployments.billing.cost.services.mirror import suspend_spans
from deployments.engine import instances
from deployments.engine import plan as actions
from deployments.engine.effects import after as facts_after
from deployments.engine.effects import wish_of
from deployments.engine.facts import Facts
from deployments.engine.plan import Action, Plan
from deployments.engine.rules.pausing import choose_news
from deployments.engine.rules.retiring import displacement
from deployments.engine.rules.wording import describe_eviction, describe_lost_files
from deployments.engine.update import course
from deployments.lifecycle.allocation.services.checkpoints import mark_interrupted
from deployments.lifecycle.allocation.services.lifecycle import (
    allocations_stop,
    allocations_write_off,
    ask_start,
)
from deployments.lifecycle.allocation.services.waking import wake_nodes
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.models import LOCK_ORDER, Allocation, Deployment, Job, Part
from deployments.models.allocation import PAUSED_INSTANCE
from deployments.placement.queue.services import queue
from deployments.remote.services.parts import part_release, parts_tell
from deployments.rules import states
from deployments.rules.events import EventKind, News
from deployments.rules.failures import Cause
from deployments.rules.outcomes import outcome_of
from deployments.rules.states import Desired, Status
from deployments.services.series import series_wake
from deployments.services.sleep import sleep_begin
from deployments.services.stop import ADVANCE, stop_ask
from deployments.services.succession import hook_pass_on, succession_given_up
from deployments.services.timeline import announce, record
from deployments.storage.recovery.services import restores_abandon, restores_open, volumes_adopt
from node.logger.rules.context import bind_log_ids
from node.logger.rules.spans import add_span_event
from node.machine.services.kept_containers import remove_kept_containers
from node.machine.services.ledger import release_reservations
from node.pages.rules.formats import format_count
from node.wake import enqueue_on_commit

logger = logging.getLogger(__name__)
CLEAN_UP = "workers.tasks.execute.clean_up"
ROOM_ELSEWHERE = "workers.tasks.orchestrate.room_elsewhere"


def apply(plans: Mapping[Deployment, Plan], now: datetime) -> None:
    """Carry out the plans of locked deployments, but for their bids. Each plan keeps the order of its actions."""
    queues = [
        [(deployment, action) for action in plan.actions if not isinstance(action, actions.OnAllocations)]
        for deployment, plan in plans.items()
    ]
    for column in zip_longest(*queues):
        due = list(filter(None, column))
        _launch(due)
        for deployment, action in due:
            _carry_out(deployment, plans[deployment].facts, action, now)
    for deployment, plan in plans.items():
        if isinstance(plan.placing, actions.Commit):
            record(deployment, EventKind.BID, plan.placing.reason)
    _store_all({deployment: _status_after(deployment, plan, now) for deployment, plan in plans.items()})
    for deployment, plan in plans.items():
        _follow_status(deployment, plan)
        announce(deployment, {one.machine.id for one in plan.facts.live if not one.site})
    ended = ((deployment.pk, plan.expected) for deployment, plan in plans.items() if plan.expected.ended)
    wake_nodes(
        ((one.machine.id, key) for key, facts in ended for one in facts.instances if not one.site), CLEAN_UP
    )


def _launch(due: Sequence[tuple[Deployment, Action]]) -> None:
    """Write the two actions of every launch for all deployments at once."""
    if serving := [key for _, action in due if _is_first_to_serve(action) for key in action.keys]:
        instances.serve(Allocation.objects.filter(pk__in=serving))
    if starting := [
        Allocation(pk=one.key, deployment=deployment, attempt=one.attempt, node_id=one.machine.id)
        for deployment, action in due
        if isinstance(action, actions.Start)
        for one in action.instances
    ]:
        ask_start(starting)


def _is_first_to_serve(action: Action) -> TypeGuard[actions.SwitchOver]:
    return isinstance(action, actions.SwitchOver) and all(one.current for one in action.instances)


def _carry_out(deployment: Deployment, facts: Facts, action: Action, now: datetime) -> None:
    match action:
        case actions.OnInstances():
            _on_instances(deployment, facts, action, now)
        case actions.MarkLost():
            Part.objects.filter(deployment=deployment, site=action.site).update(lost_at=now)
            if (part := facts.parts[action.site]).offline_limit_s:
                suspend_spans(deployment.pk, part.site, part.heard_at)
            record(deployment, EventKind.RECOVERY, f"{action.name}: {action.reason}", site=action.site)
        case actions.Release():
            part_release(deployment, action.site, now)
        case actions.Enqueue():
            queue.enter(deployment, list(action.lines), most_s=action.most_s)
        case actions.Explain() if not facts.launching and action.reason not in facts.reason:
            record(deployment, EventKind.RECOVERY, action.reason)
        case actions.OnUpdate():
            course.turn(deployment, action, now)
        case actions.BeginMove():
            course.begin_move(deployment, action, now)
        case actions.CopyVolumes() | actions.CopyRest():
            course.copy(deployment, action)
        case actions.OnRecovery():
            _on_recovery(deployment, facts, action, now)
        case actions.Widen():
            course.widen(deployment, action.reason, now)
        case actions.StopPredecessors():
            _stop_predecessors(deployment, facts, action.reason, now)
        case actions.AllowQueueing():
            after = facts_after(facts, action, now)
            _store(
                deployment, queue_wanted=True, queue_until=after.queue_until, deadline_at=after.deadline_at
            )
        case actions.Suspend():
            _suspend(deployment, action.reason, now)
        case actions.Fail():
            _store(deployment, desired=Desired.STOP, failure=action.reason)
            if action.given_back:
                Job.objects.filter(pk=deployment.pk).update(lapsed=True)
            if action.sleeps_on:
                sleep_begin(deployment, now)


def _suspend(deployment: Deployment, reason: str, now: datetime) -> None:
    _store(deployment, desired=Desired.STOP)
    if deployment.site and deployment.instances.filter(PAUSED_INSTANCE).exists():
        _store(deployment, asleep_at=now)  # so that no pruning takes the job
    record(deployment, EventKind.SHUTDOWN, reason)


def _on_recovery(deployment: Deployment, facts: Facts, action: actions.OnRecovery, now: datetime) -> None:
    if isinstance(action, actions.RestoreVolumes):
        restores_open(deployment, action.recovery, now)
        return
    if isinstance(action, actions.AdoptVolumes):
        volumes_adopt(deployment, action.recovery, now)
    else:
        restores_abandon(deployment, action.recovery)
    _store(deployment, deadline_at=max(deployment.deadline_at, facts_after(facts, action, now).deadline_at))
    deployment.updates.filter(pk=deployment.update_id or 0).update(changed_at=now)


def _on_instances(deployment: Deployment, facts: Facts, action: actions.OnInstances, now: datetime) -> None:
    rows = Allocation.objects.filter(pk__in=action.keys)
    if held := [
        one for one in action.instances if one.desired is Desired.HOLD and wish_of(action) in states.WANTED
    ]:
        record(deployment, EventKind.COMMIT, f"committed {format_count(len(held), 'allocation')}")
    if isinstance(action, actions.End) and action.interruption:
        mark_interrupted(deployment, rows, action.interruption)
    match action:
        case actions.Start():
            return  # see `_launch`
        case actions.WriteOff():
            allocations_write_off(rows, action.cause, action.reason, now)
            kind = EventKind.SHUTDOWN if action.cause == Cause.UNCONFIRMED else EventKind.RECOVERY
            record(deployment, kind, f"{action.subject}: {action.reason}"[:1000], cause=action.cause)
            return
        case actions.Prepare():
            instances.prepare(rows)
        case actions.RunBeside():
            instances.run_beside(deployment, rows)
            instances.give_addresses(deployment, rows)
            record(deployment, EventKind.UPDATE, f"starting {action.subject} beside what it replaces"[:1000])
        case actions.SwitchOver():
            if not _is_first_to_serve(action):
                instances.switch_over(deployment, rows)
            instances.give_addresses(deployment, rows)
        case actions.CallUp():
            rows.update(spare=False)
            first = action.instances[0]
            text = f"{action.reason}: the standby on {first.machine.name} takes over {first.node}"
            record(deployment, EventKind.RECOVERY, text)
        case actions.Resume():
            instances.resume(deployment, rows, now)
        case actions.Evict():
            allocations_stop(rows, Desired.STOP, action.reason)
            rows.update(evicted=True)
            news = choose_news(action.instances[0])
            record(deployment, EventKind.RECOVERY, describe_eviction(facts, action), news=news)
        case actions.Stop():
            allocations_stop(rows, Desired.STOP, action.reason)
        case actions.Retire():
            kind = EventKind.UPDATE if deployment.update_id else EventKind.RECOVERY
            what = "the standby of " * action.instances[0].spare + action.subject
            text = f"{action.reason}: stopping {what}"[:1000]
            record(deployment, kind, text, news=displacement(action.instances))
            if lost_files := describe_lost_files(facts, action):
                record(deployment, EventKind.NOTICE, lost_files)
            if isinstance(action, actions.Drop):
                rows.update(current=False)
            allocations_stop(rows, Desired.RETIRE, action.reason)
        case actions.Discard():
            release_reservations(action.keys)
            rows.delete()
        case actions.LiftLease():
            rows.update(leased=False)
    if sites := {one.site for one in action.instances} - {""}:
        asked = None if isinstance(action, actions.LiftLease) else rows
        parts_tell(deployment, sites, wish_of(action), now, asked)


def _stop_predecessors(deployment: Deployment, facts: Facts, why: str, now: datetime) -> None:
    running = {one.id: one for one in facts.predecessors if not one.stopping}
    # A predecessor may be a successor too, and lock the older ones. So everybody locks the newest first.
    rows = Deployment.objects.select_for_update(no_key=True).filter(pk__in=running).order_by(*LOCK_ORDER)
    for old in list(rows):
        stop_ask(old, f"replaced by a new deployment of {deployment.owner}", actor=deployment.owner.did)
        # Its containers go, or each version would leave its own on the disk. `start` gives it new ones.
        instances.stop(old, old.instances.all(), Desired.RETIRE, f"replaced by {deployment.pk[:8]}", now)
        remove_kept_containers(deployment_id=old.pk)
        record(deployment, EventKind.NOTICE, f"stopping {running[old.pk]}: {why}", stopped=old.pk)
        if old.completed_at:  # it has slept, so no end of it will wake its successor
            enqueue_on_commit(ADVANCE, deployment.pk, queue="orchestrator")
    hook_pass_on(deployment, running)
    # A deadline must not end it between the stop of the former version and its own start.
    _store(
        deployment,
        deadline_at=max(deployment.deadline_at, now + timedelta(seconds=NUMBERS.commit_lifetime_s / 2)),
    )


def _take_over(deployment: Deployment, now: datetime) -> None:
    """Forget the predecessors, which have ended: one that is started again is in nobody's way."""
    _store(deployment, predecessors=[])
    if not deployment.site:
        publications_pass_on(deployment, ensemble_in(deployment.version_id), replaces=True, now=now)


def _status_after(deployment: Deployment, plan: Plan, now: datetime) -> dict[str, object]:
    """Return the fields of a deployment's status after a plan, and put a change on its timeline."""
    before, after = plan.facts, plan.expected
    if deployment.predecessors and not before.predecessors and before.desired is Desired.RUN:
        _take_over(deployment, now)
    if not after.queued:
        queue.leave(deployment)
    values: dict[str, object] = {
        "reason": after.reason,
        "reasons": list(after.reasons),
        "running_at": after.running_at,
    }
    if after.waits_for_machine != before.waits_for_machine:
        values["waits_for_machine"] = after.waits_for_machine or None
    if after.status is not before.status:
        values |= {"status": after.status.value, "updated_at": now}
        data = {"from": before.status.value, "to": after.status.value} | (
            {"reason": after.reason} if after.reason else {}
        )
        news = News.END if after.ended else None
        record(deployment, EventKind.STATUS, plan.news, news=news, **data)  # type: ignore[arg-type]
        with bind_log_ids(deployment=deployment.pk):
            logger.info(
                "%s: %s -> %s: %s", deployment, before.status, after.status, after.reason or plan.news
            )
        add_span_event("status", status=after.status.value)
    if after.ended:
        unconfirmed = any(one.cause == Cause.UNCONFIRMED for one in after.instances)
        stopped, ran = after.desired is Desired.STOP, after.running_at is not None or after.asleep
        values["outcome"] = outcome_of(after.status, stopped=stopped, ran=ran, unconfirmed=unconfirmed)
        values["completed_at"] = now
    return values


def _follow_status(deployment: Deployment, plan: Plan) -> None:
    before, after = plan.facts, plan.expected
    if after.ended or (after.status is not before.status and after.status is Status.PROVISIONING):
        series_wake(deployment.series)
    if after.ended:
        _finish(deployment, after)


def _finish(deployment: Deployment, facts: Facts) -> None:
    """Wake the deployments that wait for one that has ended."""
    if any(one.site for one in facts.instances) and queue.anybody_waits():
        enqueue_on_commit(ROOM_ELSEWHERE, str(deployment.orchestrator_id), queue="orchestrator")
    if spared := [one.id for one in facts.predecessors if not one.stopping]:
        succession_given_up(deployment, spared)
    if facts.desired is Desired.STOP:
        alike = Deployment.objects.filter(owner=deployment.owner_id, name=deployment.name, completed_at=None)
        for key, predecessors in alike.values_list("pk", "predecessors"):
            if deployment.pk in predecessors:
                enqueue_on_commit(ADVANCE, key, queue="orchestrator")


def _store(deployment: Deployment, **values: object) -> None:
    _store_all({deployment: values})


def _store_all(wanted: Mapping[Deployment, Mapping[str, object]]) -> None:
    """Store the values that differ, in the rows and in the objects. Rows with the same change share a statement."""
    changes = {
        deployment: {name: value for name, value in values.items() if getattr(deployment, name) != value}
        for deployment, values in wanted.items()
    }
    while changes := {deployment: change for deployment, change in changes.items() if change}:
        change = next(iter(changes.values()))
        alike = [deployment for deployment, other in changes.items() if other == change]
        Deployment.objects.filter(pk__in=[deployment.pk for deployment in alike]).update(**change)
        for deployment in alike:
            for name, value in changes.pop(deployment).items():
                setattr(deployment, name, value)
