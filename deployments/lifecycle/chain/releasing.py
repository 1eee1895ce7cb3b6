"""Lets waiting work go on when its predecessors have ended, or fails it. A repeated call is harmless."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Final

from django.db import transaction
from django.db.models import Q
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments import gate
from deployments.lifecycle.array import services as arrays
from deployments.lifecycle.array.settling import Awaited
from deployments.lifecycle.chain.predecessors import find_current_predecessor, get_end_time
from deployments.lifecycle.chain.selectors import Chained, chained_get, waiting_reason, waits_of
from deployments.lifecycle.chain.waits import (
    demand_possible,
    has_ended,
    has_succeeded,
    mount_results,
    never,
    reopen_wait,
    require_declared_results,
    results_are_gone,
)
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.lifecycle.version.services import version_add
from deployments.models import Allocation, Array, Deployment, Wait
from deployments.placement.bids.services.bidding import demand_of
from deployments.placement.quota.services import demand_within
from deployments.rules.events import EventKind
from deployments.rules.states import Desired, TaskState
from deployments.services.stop import ADVANCE, stop_ask
from deployments.services.timeline import announce, begun_at, record
from deployments.spec.ensemble.copies import with_copies
from deployments.spec.ensemble.document import ensemble_document, ensemble_of
from node.storage.rules import UNAVAILABLE
from node.wake import enqueue_on_commit

# Stores the results of allocations, each below its folder, as one bundle of an owner. Returns its digest.
Gather = Callable[[Identity, Sequence[tuple[str, Allocation]]], str]
# These end by themselves, so the work goes on waiting.
PASSING: Final = ("quota_exceeded", "disk_full")


def waiter_follow(key: str, awaited: Awaited, gather: Gather) -> None:
    """Meet the waits of a deployment or an array whose predecessors have ended, and release it after the last one."""
    waits, waiter = list(waits_of(key)), chained_get(key)
    if not waits or waiter is None:
        return
    try:
        for wait in waits:
            _update_wait(waiter, wait)
            if not wait.met:
                _meet(wait, waiter.owner, awaited, gather)
        if all(wait.met for wait in waits):
            _release(waiter, waits)
        else:
            _say(waiter, waiting_reason(waits))
    except Refusal as refusal:
        if refusal.code in PASSING:
            _say(waiter, f"it waits for room: {refusal.detail}")
        elif refusal.code == UNAVAILABLE:
            _say(waiter, f"it waits: {refusal.detail}")
        else:
            _fail(waiter, f"it cannot start: {refusal.detail}")


def _update_wait(waiter: Chained, wait: Wait) -> None:
    """Reopen a wait whose predecessor has run again, and pass it on if a failed one has been replaced."""
    before = chained_get(wait.after)
    if wait.met:
        ran_again = before is not None and not wait.is_met_by(before.pk, get_end_time(before))
        if not ran_again and not results_are_gone(waiter.owner, wait):
            return
    if before is None or (has_ended(before) and not wait.any_end and not has_succeeded(before)):
        before = find_current_predecessor(waiter, wait) or before
    if before is None:
        raise never(f"{wait.name} is deleted")
    if wait.met or before.pk != wait.after:
        reopen_wait(waiter, wait, before)


def _meet(wait: Wait, owner: Identity, awaited: Awaited, gather: Gather) -> None:
    if (before := chained_get(wait.after)) is None:
        raise never(f"{wait.name} is deleted")
    demand_possible(owner, wait, before)
    if not has_ended(before):
        return
    if wait.path:
        require_declared_results(wait, before)
        sources = _sources(before)
        if any(awaited(allocation) for _, allocation in sources):
            return
        bundle = gather(owner, sources)
        afterwards = chained_get(before.pk)
        if afterwards is None or get_end_time(afterwards) != get_end_time(before):
            return  # it started again during the copy, which may have files of both runs
        wait.bundle = bundle
    wait.met, wait.after_ended_at = True, get_end_time(before)
    Wait.objects.filter(pk=wait.pk).update(
        met=True, after=before.pk, after_ended_at=wait.after_ended_at, bundle=wait.bundle
    )


def _sources(work: Chained) -> list[tuple[str, Allocation]]:
    """Return the allocations that have run, with their folders: the index of a task, and the name of one of several."""
    if isinstance(work, Array):
        ended = work.tasks.filter(state__in=(TaskState.DONE, TaskState.FAILED))
        deleted = ended.filter(Q(deployment=None) | Q(deployment__delete_wanted=True), state=TaskState.DONE)
        if task := deleted.order_by("index").first():
            raise never(f"task {task.index} of {work.name} is deleted with its results")
        indices = {key: f"{index}/" for key, index in ended.values_list("deployment", "index")}
        rows = Allocation.objects.filter(deployment__in=ended.values("deployment"))
    else:
        indices, rows = {}, Allocation.objects.filter(deployment=work)
        if not has_succeeded(work):  # a retired instance has the results of an earlier run
            rows = rows.exclude(desired=Desired.RETIRE)
    ran = list(rows.filter(current=True).exclude(attempt=0).select_related("node", "deployment"))
    several = len(ensemble_of(work.ensemble).allocations) > 1
    return [(indices.get(row.deployment_id, "") + row.name * several, row) for row in ran]


def _locked(waiter: Chained) -> Chained | None:
    """Return the row of a waiter, locked until the transaction ends; None if it no longer waits."""
    row: Chained | None = type(waiter).objects.select_for_update(no_key=True).filter(pk=waiter.pk).first()
    storing = row is not None and row.reason == arrays.STORING
    return row if not storing and waits_of(waiter.pk).exists() else None


@transaction.atomic
def _release(waiter: Chained, waits: Sequence[Wait]) -> None:
    row = _locked(waiter)
    if isinstance(row, Array):
        row.ensemble = ensemble_document(mount_results(ensemble_of(row.ensemble), waits))
        row.awaits, row.reason = None, ""
        arrays.array_changed(row)
    elif row is not None:
        _deployment_release(row, waits, timezone.now())


def _deployment_release(deployment: Deployment, waits: Sequence[Wait], now: datetime) -> None:
    ensemble = mount_results(ensemble_in(deployment.version_id), waits)
    try:
        demand_within(deployment.owner, demand_of(with_copies(ensemble)), ensemble.max_runtime_s)
    except Refusal as refusal:
        raise never(refusal.detail) from None
    gate.admit(gate.Work.of(deployment, ensemble), now, predecessors=deployment.predecessors)
    version_add(deployment, ensemble, source=deployment.version.source, author=deployment.owner.did)
    # Its deadline and its time in the queue count from now.
    waited = now - begun_at(deployment)
    Deployment.objects.filter(pk=deployment.pk).update(
        awaits=None,
        reason="",
        updated_at=now,
        deadline_at=deployment.deadline_at + waited,
        queue_until=deployment.queue_until and deployment.queue_until + waited,
    )
    record(deployment, EventKind.NOTICE, ", and ".join(map(str, waits)))
    announce(deployment)
    enqueue_on_commit(ADVANCE, deployment.pk, queue="orchestrator")


@transaction.atomic
def _say(waiter: Chained, reason: str) -> None:
    if waiter.reason != reason and (row := _locked(waiter)):
        type(row).objects.filter(pk=row.pk).update(reason=reason)
        if isinstance(row, Array):
            arrays.announce(row)
        else:
            announce(row)


@transaction.atomic
def _fail(waiter: Chained, reason: str) -> None:
    """Fail a waiter. It keeps its waits, so it waits again if somebody starts it again."""
    row = _locked(waiter)
    if isinstance(row, Array):
        row.tasks.filter(state=TaskState.WAITING).update(state=TaskState.CANCELLED)
        row.reason = reason
        arrays.array_changed(row)
    elif row is not None:
        stop_ask(row, reason, failed=True)
