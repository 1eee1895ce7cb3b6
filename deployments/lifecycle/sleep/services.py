"""Puts idle deployments to sleep, and wakes them. Sleep is a stop that the next use undoes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta

from django.core.cache import cache
from django.db import transaction
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.access.exec.selectors import find_deployments_with_ssh_commands
from deployments.access.open.rules import WAKING
from deployments.access.open.traffic import last_uses
from deployments.access.sharing.teams import require_start_permission
from deployments.engine.advance import advance_without_bids, locked
from deployments.engine.update.course import want_copies
from deployments.engine.wishes import deployment_start
from deployments.lifecycle.nodes.selectors import build_offline_refusal, find_offline_sleeper
from deployments.lifecycle.run.rules import RUN_OF
from deployments.lifecycle.sleep import rules
from deployments.lifecycle.sleep.rules import Activity, Step
from deployments.lifecycle.sleep.selectors import is_waking, progress_of
from deployments.lifecycle.version.selectors import sleep_after_s
from deployments.models import Allocation, Deployment, Sleep
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.services.sleep import sleep_begin
from deployments.services.stop import stop_ask
from deployments.services.timeline import announce, page_of, record
from node.notice.rules.kinds import Kind
from node.notice.services import mark_cause_resolved, notify_person
from node.pages.rules.formats import format_time_span


def idle_among(
    deployments: Sequence[Deployment], activities: Mapping[str, Activity], now: datetime
) -> list[Deployment]:
    """Note which of these running deployments are in use; return those whose sleep is near."""
    sleepers = {row.pk: row for row in deployments if sleep_after_s(row)}
    if not sleepers:
        return []
    live = Allocation.objects.filter(deployment__in=sleepers, spare=False)
    used = {
        row.deployment_id
        for row in live.exclude(status__in=states.ALLOCATION_TERMINAL)
        if rules.is_busy(
            row.declared,
            activities.get(row.pk),
            cores=row.resources.cpu_centicores / 100,
            public=bool(row.ports),
        )
    }
    used |= {key for key, at in last_uses(sleepers).items() if at > _idle_since(sleepers[key])}
    used |= find_deployments_with_ssh_commands(sleepers, now)
    if used:
        Deployment.objects.filter(pk__in=used).update(used_at=now)
    unused = (row for key, row in sleepers.items() if key not in used)
    return [row for row in unused if rules.is_near(sleep_after_s(row), _idle_since(row), now)]


def _idle_since(deployment: Deployment) -> datetime:
    return max(filter(None, (deployment.used_at, deployment.updated_at)))


def sleep_if_due(seen: Deployment, now: datetime) -> None:
    """Tell the owner of an idle deployment that it will sleep, or put it to sleep, when the time for that has come."""
    after_s = sleep_after_s(seen)
    step = rules.step(after_s, _idle_since(seen), _told_at(seen), now)
    if step is Step.NOTHING:
        return
    with transaction.atomic():
        deployment = locked(seen.pk)
        if deployment is None or deployment.version_id != seen.version_id or _is_needed(deployment, seen):
            return
        if step is Step.TELL:
            _tell(deployment, after_s)
            return
        if deployment.copies:  # it wakes with its fewest
            want_copies(deployment, None, now)
            advance_without_bids(deployment)
        stop_ask(deployment, f"it sleeps, because it was idle for {format_time_span(after_s)}")
        sleep_begin(deployment, now)


def resume_sleep(deployment_id: str, *, unused_since: datetime) -> bool:
    """Put a deployment that a backup has woken back to sleep, unless somebody has used it. Return whether it sleeps."""
    with transaction.atomic():
        deployment = locked(deployment_id)
        if deployment is None or not sleep_after_s(deployment) or _is_needed(deployment, deployment):
            return False
        if any(used_at > unused_since for used_at in last_uses([deployment_id]).values()):
            return False
        stop_ask(deployment, "it sleeps again after a backup")
        sleep_begin(deployment, timezone.now())
    return True


def _is_needed(deployment: Deployment, seen: Deployment) -> bool:
    """Say whether something keeps a deployment awake that its samples do not show, or that has come since the look."""
    if deployment.status != states.RUNNING or deployment.stopping or deployment.updated_at != seen.updated_at:
        return True
    unfinished = Deployment.objects.filter(owner=deployment.owner_id, status__in=states.UNFINISHED)
    one_offs = unfinished.filter(**{f"metadata__{RUN_OF}": deployment.pk})
    return one_offs.exists() or any(at > _idle_since(seen) for at in last_uses([seen.pk]).values())


def _told_at(deployment: Deployment) -> datetime | None:
    if Sleep.objects.filter(deployment_key=deployment.pk).exists():
        return deployment.created_at
    told = deployment.events.filter(kind=EventKind.NOTICE, data__has_key="sleeps_soon")
    return told.values_list("at", flat=True).first()


def _tell(deployment: Deployment, after_s: float) -> None:
    soon = f"sleeps in {format_time_span(after_s * rules.NOTICE)}, unless somebody uses it"
    record(deployment, EventKind.NOTICE, f"it {soon}", sleeps_soon=True)
    announce(deployment)
    notify_person(
        deployment.owner,
        Kind.NEARLY_USED,
        key=f"sleep:{deployment.pk}",
        title=f"{deployment.name} {soon}",
        text="Its files stay, and what is only in its memory is lost. The next use wakes it. "
        f"From now on it sleeps after {format_time_span(after_s)} without use, and you get no further notice.",
        path=page_of(deployment.pk),
    )


def deployment_wake(deployment_id: str, by: str) -> None:
    """Start a deployment if it is asleep, with its owner's rights. Raise Refusal if it may not, or has just failed to.

    The caller has checked that `by` may use it. One that is still falling asleep needs another call.
    """
    key, now = f"wake:{deployment_id}", timezone.now()
    if why := cache.get(key):
        raise _not_woken(why)
    with transaction.atomic():
        deployment = locked(deployment_id)
        if deployment is None or not deployment.sleeping or deployment.completed_at is None:
            return
        _require_online_machines(deployment)
        if deployment.failure and now < deployment.completed_at + timedelta(seconds=NUMBERS.wake_again_s):
            raise _not_woken(deployment.failure)
        try:
            require_start_permission(deployment)
            deployment_start(deployment_id, actor="", name=by, now=now)
        except Refusal as refusal:
            cache.set(key, why := refusal.detail, NUMBERS.wake_again_s)
            title = f"{deployment.name} cannot wake"
            notify_person(
                deployment.owner,
                Kind.FAILED,
                key=key,
                title=title,
                text=refusal.detail_with_hint,
                path=page_of(deployment_id),
            )
    if why:
        raise _not_woken(why)
    mark_cause_resolved(Kind.FAILED, key=key)


def _require_online_machines(deployment: Deployment) -> None:
    if sleeper := find_offline_sleeper(deployment):
        raise build_offline_refusal(f"{deployment.name} is {sleeper.describe()}")


def _not_woken(why: str) -> Refusal:
    return Refusal("not_woken", f"it sleeps, and cannot wake: {why}", status=409)


def demand_awake(deployment: Deployment, by: str) -> None:
    """Wake a sleeping deployment, and raise the Refusal `waking` until it runs."""
    if deployment.sleeping:
        deployment_wake(deployment.pk, by)
    elif deployment.asleep_at and not deployment.site:
        _require_online_machines(deployment)
    if deployment.sleeping or is_waking(deployment):
        text = f"{deployment.name} wakes up: {progress_of(deployment.pk)}"
        raise Refusal(WAKING, text, status=409, hint="ask again in a moment")
