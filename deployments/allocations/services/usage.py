"""The resource use of allocations: stores and prunes samples, and acts on GPUs that are left idle."""

import logging
from collections.abc import Iterable
from datetime import datetime, timedelta

from django.db import IntegrityError, transaction
from django.db.models import Q

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import Statement
from deployments.allocations.rules.usage import (
    IdleGpuAction,
    IdleGpuNotice,
    choose_idle_action,
    measure_gpu_idleness,
)
from deployments.ensemble.fields.allocations import AllocationType
from deployments.models import STOPPING, Allocation, AllocationSample
from deployments.rules.events import EventKind, News
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.statements.demand import GpusIdle, GpusUsedAgain
from node.models import Node
from node.pages.live import publish_live_update
from node.pages.rules.formats import format_time_span
from node.profile.rules.preferences import IDLE_GPUS

logger = logging.getLogger(__name__)
DELETE_BATCH_SIZE = 5_000

KEY = "idle_gpus"  # the member of a notice's data


def store_allocation_samples(samples: Iterable[AllocationSample]) -> int:
    """Store the samples of allocations that still exist, and update open pages. Return the number of samples."""
    by_allocation = {sample.allocation_id: sample for sample in samples}
    if not by_allocation:
        return 0
    try:
        with transaction.atomic():
            deployment_ids = dict(
                Allocation.objects.filter(pk__in=by_allocation).order_by().values_list("pk", "deployment_id")
            )
            AllocationSample.objects.bulk_create([by_allocation[key] for key in deployment_ids])
            publish_live_update(*{f"stats.{deployment}" for deployment in deployment_ids.values()})
    except IntegrityError:
        # An allocation was deleted at this moment. The next samples follow in a few seconds.
        logger.info("a round of samples was not stored: an allocation has just been deleted")
        return 0
    return len(deployment_ids)


def is_first_in_step(now: datetime, before: datetime | None) -> bool:
    """Return whether a sample at `now` is the first of its time step. That one is kept when the others are deleted."""
    step = NUMBERS.allocation_samples_step_s
    return before is None or int(now.timestamp()) // step != int(before.timestamp()) // step


def prune_allocation_samples(now: datetime) -> int:
    """Delete old samples and return their number.

    After a day, one sample for each time step remains; after a week, none.
    """
    raw_cutoff = now - timedelta(seconds=NUMBERS.allocation_samples_raw_s)
    kept_cutoff = now - timedelta(seconds=NUMBERS.allocation_samples_kept_s)
    old = AllocationSample.objects.filter(Q(kept=False, at__lt=raw_cutoff) | Q(kept=True, at__lt=kept_cutoff))
    deleted = 0
    while keys := list(old.order_by("at").values_list("pk", flat=True)[:DELETE_BATCH_SIZE]):
        deleted += AllocationSample.objects.filter(pk__in=keys).delete()[0]
    return deleted


def check_idle_gpus(node: Node, now: datetime, *, remote: bool = False) -> list[tuple[str, str, str]]:
    """Write notices about idle GPUs, and return the attempts to end: executor, execution id and reason.

    With `remote`, this also writes notices about allocations on other sites, whose nodes end them by their own rules.
    """
    where = Q(node=node) | Q(node__site__gt="") if remote else Q(node=node)
    rows = Allocation.objects.filter(where, ~STOPPING, status=Allocation.Status.RUNNING)
    since = now - timedelta(seconds=NUMBERS.gpu_idle_s + NUMBERS.gpu_idle_look_s)
    with_gpus = AllocationSample.objects.filter(allocation__in=rows, at__gte=since).exclude(gpus=[])
    to_stop = []
    for key in list(with_gpus.order_by().values_list("allocation_id", flat=True).distinct()):
        row = rows.select_related("deployment", "node").defer("spec").filter(pk=key).first()
        if row is not None and (reason := _check_allocation(row, since, now)):
            to_stop.append((row.executor, row.execution_id, reason))
    return to_stop


def _check_allocation(row: Allocation, since: datetime, now: datetime) -> str:
    """Write the notice that is due about an allocation. Return why it ends, if it does."""
    samples = row.samples.filter(attempt=row.attempt, at__gte=since).order_by("at")
    gpu_samples = list(samples.values_list("at", "gpus"))
    idleness = measure_gpu_idleness(
        gpu_samples, below_percent=NUMBERS.gpu_idle_percent, gap_s=NUMBERS.gpu_idle_gap_s
    )
    hours = 0.0 if row.node.site else float(row.node.preferences.get(IDLE_GPUS) or 0)
    action = choose_idle_action(
        idleness, _find_last_notice(row), now, idle_s=NUMBERS.gpu_idle_s, end_after_h=hours
    )
    if action is IdleGpuAction.END:
        return f"it left its GPUs idle, and the notice of {format_time_span(hours * 3_600)} is over"
    if action is IdleGpuAction.IN_USE:
        _record_notice(row, GpusUsedAgain(row.name), None, in_use=True)
    elif action is IdleGpuAction.WARN:
        event = GpusIdle(
            service=row.name,
            deployment_id=row.deployment_id,
            machine=str(row.node),
            gpu_indexes=tuple(gpu.get("index", 0) for gpu in gpu_samples[-1][1]),
            idle_s=NUMBERS.gpu_idle_s,
            ends_in_s=hours * 3_600 or None,
        )
        # A service waits for requests, so its owner only hears of an end. A job with an idle GPU is probably stuck.
        news = News.LIMIT if hours or row.type == AllocationType.TASK else None
        _record_notice(row, event, news, end_after_h=hours)
    return ""


def _find_last_notice(row: Allocation) -> IdleGpuNotice | None:
    """Return the newest notice about the GPUs of this attempt."""
    events = row.deployment.events.filter(kind=EventKind.NOTICE, allocation=row, data__has_key=KEY)
    event = events.filter(at__gte=row.started_at or row.created_at).order_by("-at", "-id").first()
    if event is None:
        return None
    data = event.data[KEY]
    return IdleGpuNotice(event.at, bool(data.get("in_use")), float(data.get("end_after_h") or 0))


def _record_notice(row: Allocation, event: Statement, news: News | None, **data: float) -> None:
    record_timeline_event(row.deployment, EventKind.NOTICE, event, allocation=row, news=news, idle_gpus=data)
    broadcast_deployment_change(row.deployment, [row.node_id])
