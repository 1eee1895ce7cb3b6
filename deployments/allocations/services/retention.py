"""Forgets the oldest replaced instances, so that an allocation which keeps moving does not fill the database."""

from datetime import datetime, timedelta

from django.db import transaction
from django.db.models import Count, OuterRef, Subquery, Value
from django.db.models.functions import Coalesce

from capabilities.config.numbers import NUMBERS
from capabilities.retention import delete_in_batches
from deployments.models import Allocation, AllocationSample, DeploymentEvent, ResultsVersion
from deployments.results.retention import build_only_copy_filter
from deployments.rules.failures import Cause
from deployments.rules.states import ALLOCATION_TERMINAL, Desired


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
