"""Tells people that the time of a deployment, or their quota, is nearly used."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from typing import Final

from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from deployments.lifecycle.notice import rules
from deployments.lifecycle.notice.watching import seen_since
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.models import STOPPING, Allocation, Array, Deployment, Quota
from deployments.placement.quota.rules import Limits
from deployments.placement.quota.services import limits_in, used_by
from deployments.rules import states
from deployments.selectors import launched
from deployments.services.timeline import page_of
from node.notice.models import Notice
from node.notice.rules.kinds import Kind
from node.notice.services import mark_causes_resolved_except, notify_person
from node.pages.rules.formats import format_time_span

QUOTA: Final = "quota:"
QUOTA_PAGE: Final = "/account/quota/"
# Each run of a nightly job may take a whole quota. Only the use of disk lasts, and grows by itself.
QUOTA_AGAIN: Final = timedelta(days=7)
LASTING: Final = "disk_bytes"
ARRAY_WATCHED: Final = timedelta(minutes=1)


def times_tell(now: datetime) -> None:
    """Tell the owners of deployments and allocations that come near their `max_runtime`."""
    going = Deployment.objects.filter(
        status__in=states.LAUNCHED, site="", series="", desired=states.Desired.RUN
    ).order_by()
    for deployment_id, subject, began, limit_s in _limited(going):
        if (left_s := rules.time_left_s(began, limit_s, now)) is None or _watched([deployment_id], now):
            continue
        if deployment := going.select_related("owner").filter(pk=deployment_id).first():
            notify_person(
                deployment.owner,
                Kind.NEARLY_USED,
                key=f"time:{deployment_id}:{deployment.running_at}",
                title=f"{deployment.name} has nearly used its time",
                text=f"{subject} is stopped in {format_time_span(left_s)}, when it has run for {format_time_span(limit_s)}.",
                path=page_of(deployment_id),
            )


def _limited(going: QuerySet[Deployment]) -> Iterator[tuple[str, str, datetime, float]]:
    """Yield what has a time limit: the id of the deployment, the subject, its start, and the seconds."""
    whole = going.filter(launched(), version__ensemble__V1__max_runtime__gt=0)
    for key, version, began in list(whole.values_list("pk", "version_id", "running_at")):
        if began is not None:
            yield key, "It", began, ensemble_in(version).max_runtime_s or 0
    single = Allocation.objects.filter(
        ~STOPPING, status=states.AllocationStatus.RUNNING, deployment__in=going, spec__max_runtime__gt=0
    ).order_by()
    for key, name, began, limit_ns in list(
        single.values_list("deployment_id", "name", "started_at", "spec__max_runtime")
    ):
        if began is not None:
            yield key, name, began, int(limit_ns) / 1e9


def quotas_tell(now: datetime) -> None:
    """Tell the people who use nearly all of a limit of their quota."""
    limits = _limits()
    told = Notice.objects.filter(
        kind=Kind.NEARLY_USED, key__startswith=QUOTA, created_at__gt=now - QUOTA_AGAIN
    )
    lasting = list(told.exclude(key__endswith=LASTING).values_list("key", flat=True))
    used = used_by(limits) if limits else {}
    for person, allowed in limits.items():
        for share in rules.shares(allowed, used[person.pk]):
            key = f"{QUOTA}{person.pk}:{share.kind.field}"
            if share.reaches(rules.QUOTA_MENDED_PERCENT):
                lasting.append(key)
            if share.reaches(rules.QUOTA_NEAR_PERCENT) and not _at_work(person, now):
                title = f"Your quota of {share.kind.noun} is nearly used"
                text = f"You use {share.kind.of(share.used, share.limit)}. Work beyond that is refused."
                notify_person(person, Kind.NEARLY_USED, key=key, title=title, text=text, path=QUOTA_PAGE)
    mark_causes_resolved_except(Kind.NEARLY_USED, keys=lasting, prefix=QUOTA)


def _limits() -> dict[Identity, Limits]:
    """Return the people who have limits, with those."""
    rows = {row.identity_id: row for row in Quota.objects.all()}
    if not rows:
        return {}
    everybody = limits_in(rows.get(None))
    people = Identity.objects.filter(user__is_active=True).defer("sealed_key")
    return {one: limits for one in people if (limits := limits_in(rows.get(one.pk)).over(everybody))}


def _at_work(person: Identity, now: datetime) -> bool:
    """Say whether a person watches some of their work now."""
    if Array.objects.filter(owner=person, ended_at=None, watched_at__gt=now - ARRAY_WATCHED).exists():
        return True
    own = Deployment.objects.filter(owner=person, status__in=states.UNFINISHED)
    return _watched(own.order_by().values_list("pk", flat=True), now)


def _watched(deployment_ids: Iterable[str], now: datetime) -> bool:
    return seen_since(now - timedelta(seconds=NUMBERS.notice_unseen_s), deployment_ids)
