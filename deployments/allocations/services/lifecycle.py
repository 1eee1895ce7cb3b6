"""Asks for the starts and stops of instances, writes them off, and deletes the oldest replaced ones."""

from collections.abc import Sequence
from datetime import datetime, timedelta

from django.db import transaction
from django.db.models import Case, Count, OuterRef, QuerySet, Subquery, Value, When
from django.db.models.functions import Coalesce

from capabilities.config.numbers import NUMBERS
from capabilities.paging import prefix_related_fields
from capabilities.retention import delete_in_batches
from capabilities.rules.statements import Statement
from deployments.allocations.rules.assignments import EndedReport, ExecutionEnd
from deployments.allocations.services.recovery import build_execution_id, create_attempt_rows
from deployments.allocations.services.reports import store_instance_reports
from deployments.allocations.services.wakeups import wake_nodes
from deployments.costs.services.meter import close_written_off_spans
from deployments.models import (
    RELATED_DEFERRED_FIELDS,
    Allocation,
    AllocationAttempt,
    AllocationSample,
    DeploymentEvent,
    ResultsVersion,
)
from deployments.models.allocation import build_desired_reason_columns
from deployments.results.checkpoints import request_checkpoints
from deployments.results.retention import build_only_copy_filter
from deployments.rules import states
from deployments.rules.failures import Cause
from deployments.rules.states import ALLOCATION_TERMINAL, Desired
from node.machines.services.ledger import release_reservations
from node.models import DOCUMENTS as NODE_DOCUMENTS

# The database tries the cases of one UPDATE in turn for each row.
UPDATE_BATCH_SIZE = 100


def request_first_attempts(allocations: Sequence[Allocation]) -> None:
    """Open the first attempt of these allocations, and wake the workers of their nodes."""
    for allocation in allocations:
        allocation.attempt += 1
        allocation.execution_id = build_execution_id(allocation)
    Allocation.objects.bulk_update(allocations, ["attempt", "execution_id"], batch_size=UPDATE_BATCH_SIZE)
    create_attempt_rows(allocations)
    wake_nodes((allocation.node_id, allocation.deployment_id) for allocation in allocations)


def select_allocation_relations(rows: QuerySet[Allocation]) -> QuerySet[Allocation]:
    """Join the deployment, owner and node of each allocation, without their long documents, which few steps read."""
    joined = rows.select_related("deployment", "owner", "node__identity")
    return joined.defer(
        *prefix_related_fields("deployment", RELATED_DEFERRED_FIELDS),
        *prefix_related_fields("node", NODE_DOCUMENTS),
    )


def request_instances_stop(rows: QuerySet[Allocation], desired: Desired, reason: Statement) -> None:
    """Ask to stop or retire these allocations. Those of this site that have had no attempt end at once."""
    rows.exclude(desired=Desired.RETIRE).update(
        desired=desired, evicted=None, **build_desired_reason_columns(reason)
    )
    local = rows.filter(node__site="").exclude(status__in=states.ALLOCATION_TERMINAL)
    instances = list(local.only("deployment_id", "node_id", "attempt", "execution_id"))
    # A node also gives up a preparation.
    wake_nodes((row.node_id, row.deployment_id) for row in instances)
    never_started = ExecutionEnd(Cause.STOPPED, "never started")
    if unstarted := [row for row in instances if not row.execution_id]:
        store_instance_reports(
            [
                EndedReport(
                    key=row.pk, deployment_id=row.deployment_id, attempt=row.attempt, ending=never_started
                )
                for row in unstarted
            ]
        )


def write_off_allocations(rows: QuerySet[Allocation], cause: Cause, detail: str, now: datetime) -> None:
    """Count allocations as ended without word of their nodes, and free what they hold on this site.

    A node that comes back removes whatever has such a row.
    """
    keys = list(rows.exclude(status__in=states.ALLOCATION_TERMINAL).values_list("pk", flat=True))
    status = Case(
        *(
            When(desired=desired, then=Value(states.derive_write_off_status(desired).value))
            for desired in Desired
        )
    )
    Allocation.objects.filter(pk__in=keys).update(
        status=status,
        reason=cause,
        detail=detail[:1000],
        ended_at=now,
        end_reported_at=None,
        progress="",
        progress_kind=None,
        desired_attempt=0,
        restart_at=None,
    )
    attempts = AllocationAttempt.objects.filter(allocation__in=keys, ended_at=None)
    attempts.update(ended_at=now, cause=cause, detail=detail[:1000])
    close_written_off_spans(keys, now)
    release_reservations(keys)


def abandon_instances(rows: QuerySet[Allocation], detail: str, now: datetime) -> None:
    """Stop waiting for the end and the results of retired jobs. Their successors get what this site has."""
    write_off_allocations(rows, Cause.ABANDONED, detail, now)
    rows.update(reason=Cause.ABANDONED, detail=detail[:1000])
    request_checkpoints(rows.values_list("pk", flat=True))


def prune_replaced_instances(now: datetime) -> int:
    """Delete the replaced instances of each allocation except the newest ones; return their number."""
    maximum = NUMBERS.replaced_instances_max
    replaced = Allocation.objects.filter(
        current=False, desired=Desired.RETIRE, status__in=ALLOCATION_TERMINAL
    )
    # Usage is counted from the samples within hours. Exec sessions and held results have times of their own.
    counted = replaced.filter(ended_at__lt=now - timedelta(seconds=NUMBERS.allocation_samples_raw_s))
    unneeded = counted.filter(held_bytes=0, exec_sessions=None).exclude(reason=Cause.UNCONFIRMED)
    # The newest results of a job may be those of an instance that it has left.
    newest = ResultsVersion.objects.filter(
        allocation__deployment=OuterRef("deployment"), allocation__name=OuterRef("name")
    ).exclude(digest="")
    unneeded = unneeded.exclude(pk=Coalesce(Subquery(newest.values("allocation")[:1]), Value("")))
    unneeded = unneeded.exclude(build_only_copy_filter("pk"))
    over_limit = (
        replaced.order_by().values("deployment", "name").annotate(rows=Count("pk")).filter(rows__gt=maximum)
    )
    deleted = 0
    for deployment_id, name in list(over_limit.values_list("deployment", "name")):
        older = replaced.filter(deployment=deployment_id, name=name).order_by("-round").values("pk")[maximum:]
        for key in list(unneeded.filter(pk__in=older).values_list("pk", flat=True)):
            _delete_instance(key)
            deleted += 1
    return deleted


def _delete_instance(key: str) -> None:
    delete_in_batches(AllocationSample.objects.filter(allocation=key).order_by("pk"))
    with transaction.atomic():
        DeploymentEvent.objects.filter(allocation=key).update(allocation=None)  # the timeline keeps its lines
        Allocation.objects.filter(replaces=key).update(replaces=None)
        Allocation.objects.filter(pk=key).delete()
