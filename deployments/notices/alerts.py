"""Notifies owners of a time limit or quota that is nearly used, an offline machine, or an unhealthy service.

The notice about an offline machine has the kind and the key of the operators' alarm, so an operator who owns the work
gets only one of the two.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from typing import Final

from django.core.cache import cache
from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.product import DMS
from deployments.machines.selectors import OfflineWork, find_offline_work
from deployments.models import STOPPING, Allocation, Array, Deployment, Quota
from deployments.models.deployment import ARRAY_SERIES_PREFIX
from deployments.notices import rules
from deployments.notices.last_seen import was_viewed_since
from deployments.notices.rules import NAMES_SHOWN_MAX
from deployments.quotas.rules import AccountLimits
from deployments.quotas.services import read_quota_limits, sum_quota_usage
from deployments.remote.rules import LOST_TIMEOUT
from deployments.rules import states
from deployments.rules.events import RECHECK_S
from deployments.rules.states import AllocationStatus, HealthState
from deployments.selectors import build_launched_filter
from deployments.services.timeline import build_deployment_path
from deployments.versions.selectors import load_version_ensemble
from node.models import Node
from node.notices.models import Notice
from node.notices.rules import Kind
from node.notices.services import mark_causes_resolved_except, notify_person
from node.pages.rules.formats import format_time_span
from node.pages.rules.local_time import format_local_time
from node.peers.models import Peer

QUOTA: Final = "quota:"
QUOTA_PAGE: Final = "/account/quota/"
# Each run of a nightly job may take a whole quota. Only the use of disk lasts, and grows by itself.
QUOTA_AGAIN: Final = timedelta(days=7)
LASTING: Final = "disk_bytes"
ARRAY_WATCHED: Final = timedelta(minutes=1)

PREFIX: Final = "unhealthy:"
CACHE_KEY: Final = "unhealthy-since"
UNHEALTHY_MIN_DURATION: Final = timedelta(minutes=1)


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


def notify_of_offline_machines(now: datetime) -> set[str]:
    """Send the notices that are due. Return the DIDs of the sites and the ids of the nodes for which work waits."""
    instances = Allocation.objects.filter(
        deployment__status__in=states.LAUNCHED, deployment__site="", desired=states.Desired.RUN, leased=False
    )
    # An array runs such tasks again elsewhere.
    instances = instances.exclude(deployment__series__startswith=ARRAY_SERIES_PREFIX).select_related(
        "deployment", "owner"
    )
    waiting = defaultdict[tuple[str, int], list[OfflineWork]](list)
    for work in find_offline_work(instances):
        node = work.instance.node
        waiting[node.site if work.whole_site else str(node.pk), work.instance.owner_id].append(work)
    for (key, _), own_work in waiting.items():
        if now - own_work[0].absence.since > LOST_TIMEOUT:  # a shorter absence may be a restart
            _notify_owner(key, own_work, now)
    awaited = {key for key, _ in waiting}
    _notify_of_returns(awaited)
    return awaited


def _notify_owner(key: str, own_work: Sequence[OfflineWork], now: datetime) -> None:
    first = own_work[0]
    names = list({work.instance.deployment_id: work.instance.deployment.name for work in own_work}.values())
    names_text = ", ".join(sorted(names)[:NAMES_SHOWN_MAX])
    if len(names) > NAMES_SHOWN_MAX:
        names_text += f" and {len(names) - NAMES_SHOWN_MAX} more"
    notify_person(
        first.instance.owner,
        Kind.SITE_LOST if first.whole_site else Kind.NODE_LOST,
        key=key,
        title=f"{first.instance.node.name} is {first.absence.word}",
        text=f"It has been {first.absence.word} since {format_local_time(first.absence.since, now)}. "
        f"This work is on it, and may still be running: {names_text}. "
        f"To give it up, stop the work on its page or with {DMS} stop.",
        path=build_deployment_path(first.instance.deployment_id) if len(names) == 1 else "/deployments/",
    )


def _notify_of_returns(awaited: Collection[str]) -> None:
    notices = Notice.objects.filter(kind__in=(Kind.SITE_LOST, Kind.NODE_LOST)).exclude(key="")
    for notice in notices.exclude(key__in=awaited).select_related("to"):
        if name := _find_name_if_online(notice):
            text = "The pages of its work are up to date again."
            notify_person(
                notice.to,
                Kind.BACK_ONLINE,
                key=str(notice.pk),
                title=f"{name} is back",
                text=text,
                path=notice.path,
            )


def _find_name_if_online(notice: Notice) -> str | None:
    if notice.kind == Kind.NODE_LOST:
        online = Node.known.filter(pk=notice.key, lost_at=None, left_at=None)
        return online.values_list("name", flat=True).first()
    return next(
        (str(peer) for peer in Peer.objects.filter(did=notice.key) if peer.state == "reachable"), None
    )


def notify_of_unhealthy_services(now: datetime) -> None:
    """Tell of each allocation once, when all looks of a minute have found it unhealthy."""
    rows = Allocation.objects.filter(
        ~STOPPING,
        status=AllocationStatus.RUNNING,
        health=HealthState.UNHEALTHY,
        current=True,
        deployment__site="",
        deployment__series="",
    )
    unhealthy = list(rows.select_related("deployment", "owner").only("name", "deployment__name", "owner"))
    # The report of another site does not say since when.
    before = cache.get(CACHE_KEY, {})
    since = {row.pk: before.get(row.pk, now.timestamp()) for row in unhealthy}
    if since != before:
        cache.set(CACHE_KEY, since, timeout=None)
    for row in (row for row in unhealthy if since[row.pk] <= (now - UNHEALTHY_MIN_DURATION).timestamp()):
        notify_person(
            row.owner,
            Kind.FAILED,
            key=PREFIX + row.pk,
            title=f"{row.deployment.name} stays unhealthy",
            text=f"{row.name} runs, but fails its health check. Nothing restarts it.",
            path=build_deployment_path(row.deployment_id),
        )
    mark_causes_resolved_except(Kind.FAILED, keys=(PREFIX + key for key in since), prefix=PREFIX)
