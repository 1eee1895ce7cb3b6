"""The deletion of ended deployments. People see no trace at once; rows and files are removed in the background.

1. One transaction marks a deployment as deleted and writes a tombstone for each instance that was ever started.
2. A worker deletes the rows of marked deployments, a few thousand in each transaction, and then their folders. If it is
   killed, the next sweep continues. Deployments that another site still has to stop are deleted after that.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from functools import partial
from itertools import batched
from typing import Any

from django.db import transaction
from django.db.models import QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.addresses.publishing import delete_publications
from deployments.arrays.task_deployments import build_array_task_filter
from deployments.chains.selectors import list_open_waits
from deployments.models import (
    PAUSED,
    START_REQUESTED,
    Allocation,
    AllocationSample,
    AllocationTombstone,
    Bid,
    Deployment,
    DeploymentEvent,
    Job,
    Part,
)
from deployments.remote.rules import resolve_offline_limit_s
from deployments.remote.services.parts import SETTLED, retire_parts
from deployments.results.release import announce_deletion
from deployments.results.retention import build_only_copy_filter
from deployments.rules import states
from deployments.secrets.services import read_build_dockerfile
from deployments.services.pause_marks import clear_pause_marks
from deployments.services.timeline import broadcast_deployment_change
from deployments.updates.rules.assets import list_private_images
from deployments.usage.services import store_final_usage
from node.hosts.selectors import get_leader_node
from node.machines.services.disk_usage import remove_kept_containers
from node.wake import enqueue_on_commit, format_node_queue
from node.workers.downtime import measure_downtime_s

PURGE_TASK = "workers.tasks.removal.take_away"
MARK_BATCH_SIZE = 200
DELETE_BATCH_SIZE = 2_000


def delete_ended_deployments(keys: Iterable[str], *, actor: str) -> int:
    """Delete the deployments of `keys` that have ended; return their number."""
    # `keys` may be a query that the deletion changes, so it is read first.
    return sum(_mark_deleted(batch, actor) for batch in batched(list(keys), MARK_BATCH_SIZE, strict=False))


def prune_old_deployments(now: datetime) -> int:
    """Delete the deployments that ended long ago, unless they have the only copy of results; return their number."""
    if not NUMBERS.deployment_kept_s:
        return 0
    expired = Deployment.objects.filter(
        ~PAUSED,
        status__in=states.TERMINAL,
        delete_wanted=False,
        completed_at__lt=now - timedelta(seconds=NUMBERS.deployment_kept_s),
    ).exclude(build_array_task_filter() | build_only_copy_filter())
    return delete_ended_deployments(list(expired.values_list("pk", flat=True)), actor="")


def _mark_deleted(keys: Sequence[str], actor: str) -> int:
    with transaction.atomic():
        ended = Deployment.objects.filter(pk__in=keys, status__in=states.TERMINAL, delete_wanted=False)
        rows = list(
            ended.select_for_update(of=("self",), no_key=True).only("pk", "name", "owner", "orchestrator")
        )
        store_final_usage([row.pk for row in rows], timezone.now())
        Deployment.objects.filter(pk__in=[row.pk for row in rows]).update(delete_wanted=True)
        delete_publications(rows)
        remove_kept_containers(deployment_id__in=[row.pk for row in rows])
        retire_parts(
            rows, timezone.now()
        )  # it finds paused jobs by the mark that `clear_pause_marks` takes away
        clear_pause_marks(rows)
        announce_deletion(rows)
        started = Allocation.objects.filter(START_REQUESTED, deployment__in=rows)
        AllocationTombstone.objects.bulk_create(
            [
                build_tombstone(allocation, actor)
                for allocation in started.select_related("deployment", "owner", "node")
            ],
            ignore_conflicts=True,
        )
        for row in rows:
            broadcast_deployment_change(row)
        if rows:
            enqueue_on_commit(PURGE_TASK, queue=format_node_queue(get_leader_node().pk))
    return len(rows)


def build_tombstone(allocation: Allocation, actor: str) -> AllocationTombstone:
    """Return the tombstone of an allocation, not yet stored."""
    workload, dockerfile = allocation.workload, partial(read_build_dockerfile, allocation.owner)
    return AllocationTombstone(
        allocation_id=allocation.public_id if allocation.current else allocation.instance_id,
        deployment_id=allocation.deployment_id,
        deployment_name=allocation.deployment.name,
        name=str(allocation),
        owner_did=allocation.owner.did,
        node_name=allocation.node.name,
        executor=allocation.executor,
        image=workload.image,
        private_images=list_private_images(allocation.parsed_spec, dockerfile),
        status=allocation.status,
        reason=allocation.reason,
        exit_code=allocation.exit_code,
        attempts=allocation.attempt,
        created_at=allocation.created_at,
        started_at=allocation.started_at,
        ended_at=allocation.ended_at,
        deleted_at=timezone.now(),
        deleted_by=actor,
    )


def purge_deleted_deployments(on_removed: Callable[[str], None]) -> int:
    """Delete the rows of all marked deployments, and call `on_removed(id)` after each; return their number."""
    purged = 0
    marked = Deployment.objects.filter(delete_wanted=True, status__in=states.TERMINAL)
    marked = marked.exclude(pk__in=list(_find_unsettled(marked, timezone.now())))
    # Keep one until the work that waits for it has seen its end, and has its results.
    marked = marked.exclude(pk__in=list_open_waits().filter(met=False).values("after"))
    for key in list(marked.values_list("pk", flat=True)):
        for rows in _list_bulk_querysets(key):
            while batch := list(rows.order_by("pk").values_list("pk", flat=True)[:DELETE_BATCH_SIZE]):
                rows.model._default_manager.filter(pk__in=batch).delete()
        with transaction.atomic():
            Deployment.objects.filter(pk=key, delete_wanted=True).delete()
        on_removed(key)
        purged += 1
    return purged


def _find_unsettled(deployments: QuerySet[Deployment], now: datetime) -> Iterator[str]:
    """Yield the deployments of whose end another site has yet to hear, until the limit of their job is over."""
    # A provider has to be told to stop its part. At the limit it does so by itself.
    parts = Part.objects.filter(deployment__in=deployments).exclude(SETTLED)
    # An orchestrator that missed the end of a job would start it again on another node.
    jobs = Job.objects.filter(deployment__in=deployments, over=False)
    for key, since, limit_s in (
        *parts.values_list("deployment", "stop_asked_at", "offline_limit_s"),
        *jobs.values_list("deployment", "confirmed_at", "offline_limit_s"),
    ):
        if since is not None:
            silent_s = (now - since).total_seconds() - measure_downtime_s(since, now)
            if silent_s < resolve_offline_limit_s(limit_s):
                yield key


def _list_bulk_querysets(key: str) -> list[QuerySet[Any]]:
    """Return the rows of a deployment that may be many; the others are deleted together with it."""
    return [
        AllocationSample.objects.filter(allocation__deployment_id=key),
        DeploymentEvent.objects.filter(deployment_id=key),
        Bid.objects.filter(request__deployment_id=key),
    ]
