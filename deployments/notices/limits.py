"""Tells people that the time of a deployment, or their quota, is nearly used."""

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from typing import Final

from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from deployments.models import STOPPING, Allocation, Array, Deployment, Quota
from deployments.notices import rules
from deployments.notices.last_seen import was_viewed_since
from deployments.quotas.rules import AccountLimits
from deployments.quotas.services import read_quota_limits, sum_quota_usage
from deployments.rules import states
from deployments.rules.events import RECHECK_S
from deployments.selectors import build_launched_filter
from deployments.services.timeline import build_deployment_path
from deployments.versions.selectors import load_version_ensemble
from node.notices.models import Notice
from node.notices.rules.kinds import Kind
from node.notices.services import mark_causes_resolved_except, notify_person
from node.pages.rules.formats import format_time_span

QUOTA: Final = "quota:"
QUOTA_PAGE: Final = "/account/quota/"
# Each run of a nightly job may take a whole quota. Only the use of disk lasts, and grows by itself.
QUOTA_AGAIN: Final = timedelta(days=7)
LASTING: Final = "disk_bytes"
ARRAY_WATCHED: Final = timedelta(minutes=1)


def notify_of_runtime_limits(now: datetime) -> None:
    """Tell the owners of deployments and allocations that come near their `max_runtime`."""
    running = Deployment.objects.filter(
        status__in=states.LAUNCHED, site="", series="", desired=states.Desired.RUN
    ).order_by()
    for deployment_id, subject, started_at, limit_s in _iter_runtime_limits(running):
        if (left_s := rules.find_time_left_if_low_s(started_at, limit_s, now)) is None or _is_watched(
            [deployment_id], now
        ):
            continue
        if deployment := running.select_related("owner").filter(pk=deployment_id).first():
            notify_person(
                deployment.owner,
                Kind.NEARLY_USED,
                key=f"time:{deployment_id}:{deployment.running_at}",
                title=f"{deployment.name} has nearly used its time",
                text=(
                    f"{subject} is stopped in {format_time_span(left_s)}, "
                    f"when it has run for {format_time_span(limit_s)}."
                ),
                path=build_deployment_path(deployment_id),
            )


def _iter_runtime_limits(running: QuerySet[Deployment]) -> Iterator[tuple[str, str, datetime, float]]:
    """Yield what has a time limit: the id of the deployment, the subject, its start, and the seconds."""
    whole = running.filter(build_launched_filter(), version__ensemble__V1__max_runtime__gt=0)
    for key, version, started_at in list(whole.values_list("pk", "version_id", "running_at")):
        if started_at is not None:
            yield key, "It", started_at, load_version_ensemble(version).max_runtime_s or 0
    single = Allocation.objects.filter(
        ~STOPPING, status=states.AllocationStatus.RUNNING, deployment__in=running, spec__max_runtime__gt=0
    ).order_by()
    for key, name, started_at, limit_ns in list(
        single.values_list("deployment_id", "name", "started_at", "spec__max_runtime")
    ):
        if started_at is not None:
            yield key, name, started_at, int(limit_ns) / 1e9


def notify_of_quota_use(now: datetime) -> None:
    """Tell the people who use nearly all of a limit of their quota."""
    limits = _load_quota_limits()
    recent_notices = Notice.objects.filter(
        kind=Kind.NEARLY_USED, key__startswith=QUOTA, created_at__gt=now - QUOTA_AGAIN
    )
    lasting = list(recent_notices.exclude(key__endswith=LASTING).values_list("key", flat=True))
    used = sum_quota_usage(limits) if limits else {}
    for person, allowed in limits.items():
        for usage in rules.list_quota_usage(allowed, used[person.pk]):
            key = f"{QUOTA}{person.pk}:{usage.kind.field}"
            if usage.reaches(rules.QUOTA_RESOLVED_PERCENT):
                lasting.append(key)
            if usage.reaches(rules.QUOTA_NEAR_PERCENT) and not _is_watching_work(person, now):
                title = f"Your quota of {usage.kind.noun} is nearly used"
                text = f"You use {usage.kind.format_usage(usage.used, usage.limit)}. Work beyond that is refused."
                notify_person(person, Kind.NEARLY_USED, key=key, title=title, text=text, path=QUOTA_PAGE)
    mark_causes_resolved_except(Kind.NEARLY_USED, keys=lasting, prefix=QUOTA)


def _load_quota_limits() -> dict[Identity, AccountLimits]:
    """Return the people who have limits, with those."""
    rows = {row.identity_id: row for row in Quota.objects.all()}
    if not rows:
        return {}
    everybody = read_quota_limits(rows.get(None))
    people = Identity.objects.filter(user__is_active=True).defer("sealed_key")
    return {
        person: limits
        for person in people
        if (limits := read_quota_limits(rows.get(person.pk)).with_defaults(everybody))
    }


def _is_watching_work(person: Identity, now: datetime) -> bool:
    """Say whether a person watches some of their work now."""
    if Array.objects.filter(owner=person, ended_at=None, watched_at__gt=now - ARRAY_WATCHED).exists():
        return True
    own = Deployment.objects.filter(owner=person, status__in=states.UNFINISHED)
    return _is_watched(own.order_by().values_list("pk", flat=True), now)


def _is_watched(deployment_ids: Iterable[str], now: datetime) -> bool:
    return was_viewed_since(now - timedelta(seconds=RECHECK_S + NUMBERS.notice_unseen_s), deployment_ids)
