"""Turns the tasks of an array into deployments, a few at a time, and ends the array.

A task becomes a deployment in the transaction that marks it as queued, under the lock of its array. So a try is made
once, whichever process is killed, and a repeated call is harmless.
"""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import Q, QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments import gate
from deployments.access.sharing.teams import demand_rights
from deployments.given import Given, read_given
from deployments.lifecycle.array.rules.grid import Grid
from deployments.lifecycle.array.rules.tasks import task_ensemble, task_name
from deployments.lifecycle.array.rules.tries import room
from deployments.lifecycle.array.rules.words import progress
from deployments.lifecycle.array.services import STORING, WATCH_STEP, announce, locked, recount
from deployments.lifecycle.array.settling import Awaited, settle
from deployments.models import Array, ArrayTask, Deployment
from deployments.placement.consent.rules import Machines
from deployments.placement.price.services import limit_of
from deployments.rules import states
from deployments.rules.references import NameOwners
from deployments.rules.states import ArrayState, TaskState
from deployments.spec.ensemble.document import ensemble_document
from deployments.submit import deployment_submit
from node.models import Node
from node.notice.rules.kinds import Kind
from node.notice.services import notify_person

NEW: Final = "/dms/node/deployment/new"


def array_feed(key: str, awaited: Awaited, now: datetime) -> None:
    """Settle the tries of an array, submit the tasks whose turn it is, and end the array if nothing is left."""
    with transaction.atomic():
        array = locked(key)
        if array is None or array.ended:
            return
        if array.reason == STORING:
            if now - (array.held_at or now) > timedelta(seconds=NUMBERS.deployment_deadline_s):
                array.delete()  # the process that stored it has died, and nobody was told of the array
            return
        if array.awaits and array.waiting:
            return
        free = _settled(array, awaited, now)
    if not free:
        return
    try:
        given = read_given(array.ensemble)
        if not array.agreed and limit_of(array.owner) is not None:
            # A price is that of the next free place, so each task needs a look of its own. It may ask other sites.
            free = 1
            demand_price(array, given)
        _submit(key, given, free, now)
    except Refusal as refusal:
        _hold(key, refusal.detail)


def demand_price(array: Array, given: Given) -> None:
    """Raise Refusal if the tasks that may run at once cost more than the limit of the array's owner."""
    task = gate.Work(
        owner=array.owner,
        node=array.orchestrator,
        ensemble=given.parsed.required(),
        machines=Machines(array.machines),
        team=array.team,
    )
    at_once = min(array.at_once or array.total, array.total - array.done)
    gate.ask_price(task, array.owner, agreed=False, times=at_once)


def _settled(array: Array, awaited: Awaited, now: datetime) -> int:
    """Bring a locked array up to date. Return how many tasks may be submitted now."""
    before = _marks(array)
    under_way, changed = settle(array, awaited, now)
    waiting = array.tasks.filter(state=TaskState.WAITING)
    waits = waiting.exists()
    if waits and not under_way and array.reason:
        array.held_at = array.held_at or now
    if waits and (why := _hopeless(array, idle=not under_way, now=now)):
        waiting.update(state=TaskState.CANCELLED)
        array.reason, waits, changed = why, False, True
    if changed:
        recount(array)
    tries = Deployment.objects.filter(series=array.series, status__in=states.UNFINISHED)
    if not (waits or under_way or tries.exists()):
        _end(array, now)
    if changed or _marks(array) != before:
        array.save()
        announce(array)
    if not waits or (array.next_at is not None and now < array.next_at):
        return 0
    free = room(
        at_once=array.at_once,
        unfinished=sum(1 for task in under_way if task.deployment and task.deployment.completed_at is None),
        queued=sum(1 for task in under_way if task.state == TaskState.QUEUED),
        nodes=Node.objects.count(),
    )
    return free if free and _due(array, now).exists() else 0


def _marks(array: Array) -> tuple[object, ...]:
    return array.state, array.started_at, array.held_at


def _hopeless(array: Array, *, idle: bool, now: datetime) -> str:
    """Return why the tasks that wait are given up, or ""."""
    try:
        demand_rights(array.owner, array.team, NEW)
    except Refusal as refusal:
        return refusal.detail
    if not idle:
        return ""
    if array.started_at is None and array.next_at is not None:
        return array.reason  # no task has ever found a machine
    if array.held_at is not None and now > array.held_at + timedelta(seconds=NUMBERS.queue_wait_s):
        return f"no task could start since {array.held_at:%Y-%m-%d %H:%M} UTC: {array.reason}"
    return ""


def _end(array: Array, now: datetime) -> None:
    array.ended_at = now
    if array.done == array.total:
        array.state, array.reason = ArrayState.COMPLETED, ""
    elif array.stopping or not (array.failed or array.reason):
        array.state = ArrayState.CANCELLED
    else:
        array.state = ArrayState.FAILED
    watched = array.watched_at is not None and now < array.watched_at + 3 * WATCH_STEP
    if not (array.stopping or watched):
        # The reason stays on the site: it may quote an ensemble.
        notify_person(
            array.owner,
            Kind.FAILED if array.state == ArrayState.FAILED else Kind.ENDED,
            key=f"{array.series}:{now.timestamp()}",
            title=f"The array {array.name} {'was' if array.state == ArrayState.CANCELLED else 'has'} {array.state}",
            text=f"{progress(array.total, done=array.done, failed=array.failed, cancelled=array.cancelled)}.",
            path=f"/deployments/arrays/{array.pk}/",
        )


def _due(array: Array, now: datetime) -> QuerySet[ArrayTask]:
    waiting = array.tasks.filter(state=TaskState.WAITING)
    return waiting.filter(Q(next_at=None) | Q(next_at__lte=now)).order_by("index")


def _submit(key: str, given: Given, most: int, now: datetime) -> None:
    """Submit the next tasks. Raise the Refusal of the first one that is refused; those before it stay."""
    for _ in range(most):
        with transaction.atomic():
            array = locked(key)
            if array is None or (task := _due(array, now).first()) is None or not _has_room(array):
                return
            task.deployment = _deployment(array, task, given)
            task.state, task.tries, task.next_at = TaskState.QUEUED, task.tries + 1, None
            task.save(update_fields=["deployment", "state", "tries", "next_at"])
            if array.reason:
                Array.objects.filter(pk=key).update(reason="")
            announce(array)


def _has_room(array: Array) -> bool:
    """Say whether another task may run. Another process may have submitted some since the array was settled."""
    going = array.tasks.filter(state__in=states.TASK_UNDER_WAY, deployment__completed_at=None)
    return not array.at_once or going.count() < array.at_once


def _deployment(array: Array, task: ArrayTask, given: Given) -> Deployment:
    values = Grid(array.grid).values(task.index)
    ensemble = task_ensemble(
        given.parsed.required(), index=task.index, line=task.line, count=array.total, values=values
    )
    text = json.dumps(ensemble_document(ensemble), ensure_ascii=False, indent=2)
    return deployment_submit(
        owner=array.owner,
        node=array.orchestrator,
        ensemble=Given(replace(given.parsed, ensemble=ensemble), text, NameOwners.parse(array.name_owners)),
        now=timezone.now(),  # the queue keeps the order of arrival
        deadline_s=array.deadline_s,
        name=task_name(array.name, task.index),
        queue=True,
        team=array.team,
        machines=Machines(array.machines),
        series=array.series,
    )


@transaction.atomic
def _hold(key: str, why: str) -> None:
    """Note why no further task starts now. The end of a task, or the next sweep, tries again."""
    array = locked(key)
    if array is not None and not (array.ended or array.stopping) and array.reason != why:
        Array.objects.filter(pk=key).update(reason=why)
        announce(array)
