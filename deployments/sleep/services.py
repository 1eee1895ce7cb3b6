"""Puts idle deployments to sleep, and wakes them. Sleep is a stop that the next use undoes."""

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta

from django.core.cache import cache
from django.db import transaction
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import WAKING
from deployments.addresses.traffic import load_last_uses
from deployments.engine.advance import advance_without_bids, lock_deployment
from deployments.engine.desired_state import start_ended_deployment
from deployments.engine.update.active_update import set_replica_counts
from deployments.exec.selectors import find_deployments_with_ssh_commands
from deployments.machines.selectors import build_offline_refusal, find_offline_sleeper
from deployments.models import Allocation, Deployment, Sleep
from deployments.one_offs.rules import RUN_OF
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.services.pause_marks import mark_asleep
from deployments.services.stop import request_deployment_stop
from deployments.services.timeline import (
    broadcast_deployment_change,
    build_deployment_path,
    record_timeline_event,
)
from deployments.sharing.teams import require_start_permission
from deployments.sleep import rules
from deployments.sleep.rules import InstanceActivity, SleepAction
from deployments.sleep.selectors import describe_wake_progress, is_waking
from deployments.statements.demand import SleepAnnounced
from deployments.statements.requests import AsleepAfterBackup, FellAsleep
from deployments.versions.selectors import load_sleep_timeout_s
from node.notices.rules import Kind
from node.notices.services import mark_cause_resolved, notify_person
from node.pages.rules.formats import format_time_span


def refresh_and_list_idle(
    deployments: Sequence[Deployment], activities: Mapping[str, InstanceActivity], now: datetime
) -> list[Deployment]:
    """Note which of these running deployments are in use; return those whose sleep is near."""
    sleepers = {row.pk: row for row in deployments if load_sleep_timeout_s(row)}
    if not sleepers:
        return []
    live = Allocation.objects.filter(deployment__in=sleepers, spare=False)
    used = {
        row.deployment_id
        for row in live.exclude(status__in=states.ALLOCATION_TERMINAL)
        if rules.is_busy(
            row.parsed_spec,
            activities.get(row.pk),
            cores=row.resources.cpu_centicores / 100,
            public=bool(row.ports),
        )
    }
    used |= {key for key, at in load_last_uses(sleepers).items() if at > _get_last_active_at(sleepers[key])}
    used |= find_deployments_with_ssh_commands(sleepers, now)
    if used:
        Deployment.objects.filter(pk__in=used).update(used_at=now)
    unused = (row for key, row in sleepers.items() if key not in used)
    return [
        row for row in unused if rules.is_sleep_near(load_sleep_timeout_s(row), _get_last_active_at(row), now)
    ]


def _get_last_active_at(deployment: Deployment) -> datetime:
    return max(filter(None, (deployment.used_at, deployment.updated_at)))


def sleep_if_due(snapshot: Deployment, now: datetime) -> None:
    """Tell the owner of an idle deployment that it will sleep, or put it to sleep, when the time for that has come."""
    after_s = load_sleep_timeout_s(snapshot)
    step = rules.choose_sleep_action(
        after_s, _get_last_active_at(snapshot), _find_warning_time(snapshot), now
    )
    if step is SleepAction.NOTHING:
        return
    with transaction.atomic():
        deployment = lock_deployment(snapshot.pk)
        if (
            deployment is None
            or deployment.version_id != snapshot.version_id
            or _is_needed(deployment, snapshot)
        ):
            return
        if step is SleepAction.TELL:
            _warn_of_sleep(deployment, after_s)
            return
        if deployment.copies:  # it wakes with its fewest
            set_replica_counts(deployment, None, now)
            advance_without_bids(deployment)
        request_deployment_stop(deployment, FellAsleep(after_s))
        mark_asleep(deployment, now)


def resume_sleep(deployment_id: str, *, unused_since: datetime) -> bool:
    """Put a deployment that a backup has woken back to sleep, unless somebody has used it. Return whether it sleeps."""
    with transaction.atomic():
        deployment = lock_deployment(deployment_id)
        if deployment is None or not load_sleep_timeout_s(deployment) or _is_needed(deployment, deployment):
            return False
        if any(used_at > unused_since for used_at in load_last_uses([deployment_id]).values()):
            return False
        request_deployment_stop(deployment, AsleepAfterBackup())
        mark_asleep(deployment, timezone.now())
    return True


def _is_needed(deployment: Deployment, snapshot: Deployment) -> bool:
    """Say whether something keeps a deployment awake that its samples do not show, or that has come since the look."""
    if (
        deployment.status != states.RUNNING
        or deployment.stopping
        or deployment.updated_at != snapshot.updated_at
    ):
        return True
    unfinished = Deployment.objects.filter(owner=deployment.owner_id, status__in=states.UNFINISHED)
    one_offs = unfinished.filter(**{f"metadata__{RUN_OF}": deployment.pk})
    return one_offs.exists() or any(
        at > _get_last_active_at(snapshot) for at in load_last_uses([snapshot.pk]).values()
    )


def _find_warning_time(deployment: Deployment) -> datetime | None:
    if Sleep.objects.filter(deployment_key=deployment.pk).exists():
        return deployment.created_at
    warnings = deployment.events.filter(kind=EventKind.NOTICE, data__has_key="sleeps_soon")
    return warnings.values_list("at", flat=True).first()


def _warn_of_sleep(deployment: Deployment, after_s: float) -> None:
    event = SleepAnnounced(deployment.name, after_s * rules.NOTICE_FRACTION)
    record_timeline_event(deployment, EventKind.NOTICE, event, sleeps_soon=True)
    broadcast_deployment_change(deployment)
    notify_person(
        deployment.owner,
        Kind.NEARLY_USED,
        key=f"sleep:{deployment.pk}",
        title=str(event),
        text="Its files stay, and what is only in its memory is lost. The next use wakes it. "
        f"From now on it sleeps after {format_time_span(after_s)} without use, and you get no further notice.",
        path=build_deployment_path(deployment.pk),
    )


def wake_sleeping_deployment(deployment_id: str, by: str) -> None:
    """Start a deployment if it is asleep, with its owner's rights. Raise Refusal if it may not, or has just failed to.

    The caller has checked that `by` may use it. One that is still falling asleep needs another call.
    """
    key, now = f"wake:{deployment_id}", timezone.now()
    if reason := cache.get(key):
        raise _build_not_woken_refusal(reason)
    with transaction.atomic():
        deployment = lock_deployment(deployment_id)
        if deployment is None or not deployment.sleeping or deployment.completed_at is None:
            return
        _require_online_machines(deployment)
        if deployment.failure and now < deployment.completed_at + timedelta(seconds=NUMBERS.wake_again_s):
            raise _build_not_woken_refusal(deployment.failure)
        try:
            require_start_permission(deployment)
            start_ended_deployment(deployment_id, actor="", name=by, now=now)
        except Refusal as refusal:
            cache.set(key, reason := refusal.detail, NUMBERS.wake_again_s)
            title = f"{deployment.name} cannot wake"
            notify_person(
                deployment.owner,
                Kind.FAILED,
                key=key,
                title=title,
                text=refusal.detail_with_hint,
                path=build_deployment_path(deployment_id),
            )
    if reason:
        raise _build_not_woken_refusal(reason)
    mark_cause_resolved(Kind.FAILED, key=key)


def _require_online_machines(deployment: Deployment) -> None:
    if sleeper := find_offline_sleeper(deployment):
        raise build_offline_refusal(f"{deployment.name} is {sleeper.describe()}")


def _build_not_woken_refusal(reason: str) -> Refusal:
    return Refusal("not_woken", f"it sleeps, and cannot wake: {reason}", status=409)


def wake_and_require_running(deployment: Deployment, by: str) -> None:
    """Wake a sleeping deployment, and raise the Refusal `waking` until it runs."""
    if deployment.sleeping:
        wake_sleeping_deployment(deployment.pk, by)
    elif deployment.asleep_at and not deployment.site:
        _require_online_machines(deployment)
    if deployment.sleeping or is_waking(deployment):
        text = f"{deployment.name} wakes up: {describe_wake_progress(deployment.pk)}"
        raise Refusal(WAKING, text, status=409, hint="ask again in a moment")
