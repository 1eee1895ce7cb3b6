"""Copies of the results of running jobs: which jobs get one, and what limits it.

The node that runs a job takes a snapshot of its results, and the job's site fetches the chunks that it lacks.
"""

import time
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from typing import Final

from django.conf import settings
from django.db import transaction
from django.db.models import QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.full_disk import measure_free_bytes
from capabilities.rules.refusal import Refusal
from deployments.lending.pauses import list_pauses_for_owner
from deployments.machines.selectors import find_offline_work
from deployments.models import (
    STOPPING,
    Allocation,
    Deployment,
    DeploymentEvent,
    ResultsVersion,
)
from deployments.results.statements import ResultsCopyFailed
from deployments.results.versions import list_job_versions
from deployments.rules.events import FIELD_MAX, EventKind
from deployments.services.timeline import record_timeline_event
from deployments.versions.selectors import load_version_allocations
from deployments.volumes.disk_limits import DiskLimit
from deployments.worker_interfaces import WORKER_INTERFACES, OfflineResults
from node.selectors import local_node

COPIES_KEPT: Final = 2
NO_SPACE, TOO_LARGE = "no_space_for_copy", "results_too_large"
RECHECK_S: Final = 1.0


def list_running_attempts() -> QuerySet[Allocation]:
    """Return the instances whose results may be copied. One that is being stopped may be saving them."""
    return Allocation.objects.filter(status=Allocation.Status.RUNNING, current=True).exclude(STOPPING)


def iter_jobs_to_copy() -> Iterator[Allocation]:
    """Yield the jobs of this site that resume from their results, and run on another machine that is online."""
    instances = list_running_attempts().filter(deployment__site="", spec__results__isnull=False)
    instances = instances.exclude(node=local_node())
    offline = {work.instance.pk for work in find_offline_work(instances)}
    for instance in instances.exclude(pk__in=offline).select_related("node").defer("spec"):
        wanted = load_version_allocations(instance.version_id)[instance.name]
        if wanted.resumes_from_results:
            yield instance


def require_running_attempt(allocation_id: str, attempt: int) -> None:
    """Raise Refusal unless this attempt still runs, and is meant to."""
    if not list_running_attempts().filter(pk=allocation_id, attempt=attempt).exists():
        raise Refusal("allocation_not_running", f"attempt {attempt} does not run", status=409)


def require_snapshot_access(allocation: Allocation, attempt: int) -> None:
    """Raise Refusal if the site of a guest may not copy the results of this attempt now."""
    require_running_attempt(allocation.pk, attempt)
    if not allocation.parsed_spec.results or not allocation.abilities.copies_running_results:
        raise Refusal("no_results", f"{allocation.name} is no container with results", status=409)
    now = timezone.now()
    for pause in list_pauses_for_owner(allocation.owner, now):
        if pause.evicts and pause.covers(allocation.node_id):
            raise Refusal("copies_paused", pause.describe(allocation.node.name, now), status=409)


class AttemptWatcher:
    """Lets a long copy end soon after its attempt, without a query for each chunk."""

    def __init__(self, allocation: Allocation) -> None:
        self._allocation = allocation
        self._check_at = 0.0

    def require_running(self) -> None:
        """Raise Refusal if the attempt has ended, or has to."""
        if time.monotonic() >= self._check_at:
            require_running_attempt(self._allocation.pk, self._allocation.attempt)
            self._check_at = time.monotonic() + RECHECK_S


def require_copy_space(size_bytes: int, limits: Iterable[DiskLimit], *, written_bytes: int = 0) -> None:
    """Raise Refusal unless the limits and this node's disk have space for `size_bytes`, of which some are written."""
    for limit in limits:
        if size_bytes > limit.left:
            raise Refusal(NO_SPACE, limit.reason, status=413)
    free_bytes = measure_free_bytes(settings.DMS_HOME.root)
    if free_bytes is not None and size_bytes - written_bytes > free_bytes - NUMBERS.home_min_free_bytes:
        raise Refusal(NO_SPACE, f"the disk of {local_node().name} is too full", status=413)


def list_job_copies(allocation: Allocation) -> QuerySet[ResultsVersion]:
    """Return the copies from all instances of an allocation, the newest first."""
    return list_job_versions(allocation).filter(is_final=False)


def find_offline_results(allocation: Allocation, *, is_unreachable: bool = False) -> OfflineResults | None:
    """Return what this site serves in place of a job's files while the job's machine is off, if it has anything.

    `is_unreachable`: the job's files cannot be read, although its machine may be online.
    """
    find = WORKER_INTERFACES.offline_results
    return find(allocation, is_unreachable=is_unreachable) if find else None


@transaction.atomic
def record_results_copy(
    allocation: Allocation, *, digest: str, size_bytes: int, places: Sequence[str], taken_at: datetime
) -> list[str]:
    """Store that a copy is complete, and return the digests of the older copies that this deletes.

    Raise Refusal if the attempt has ended meanwhile: its successor may have been given an earlier copy.
    """
    Deployment.objects.select_for_update(no_key=True).filter(pk=allocation.deployment_id).first()
    require_running_attempt(allocation.pk, allocation.attempt)
    # Unchanged results only renew their copy, so that the two copies differ.
    ResultsVersion.objects.update_or_create(
        allocation=allocation,
        digest=digest,
        is_final=False,
        defaults={
            "attempt": allocation.attempt,
            "size_bytes": size_bytes,
            "paths": list(allocation.parsed_spec.results),
            "places": list(places),
            "taken_at": taken_at,
        },
    )
    outdated = dict(list_job_copies(allocation).values_list("pk", "digest")[COPIES_KEPT:])
    ResultsVersion.objects.filter(pk__in=outdated).delete()
    return list(outdated.values())


def select_copy_failures(allocation: Allocation) -> QuerySet[DeploymentEvent]:
    """Return the events about copies that have failed since the last complete one."""
    reports = allocation.events.filter(kind=EventKind.NOTICE, code=ResultsCopyFailed.code)
    if newest := allocation.results_versions.filter(is_final=False).first():
        reports = reports.filter(at__gt=newest.taken_at)
    return reports


def report_copy_failure(allocation: Allocation, reason: str) -> None:
    """Tell the owner why the results cannot be copied, unless that was said since the last copy."""
    if not select_copy_failures(allocation).exists():
        event = ResultsCopyFailed(allocation.name, reason[:FIELD_MAX])
        record_timeline_event(allocation.deployment, EventKind.NOTICE, event, allocation=allocation)
