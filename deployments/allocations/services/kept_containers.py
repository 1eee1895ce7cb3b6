"""Decides which containers stay after their end. `node.machines.services.disk_usage` counts their bytes."""

from collections.abc import Collection, Iterable
from datetime import timedelta

from django.db.models import Q, QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.selectors import get_site_context
from deployments.ensemble.model import AllocationType
from deployments.ensemble.workload.model import KEEP
from deployments.models import EXPECTED_TO_RUN, PAUSED, Allocation, Deployment
from deployments.models.allocation import END_KNOWN_AT
from deployments.rules import states
from deployments.rules.failures import Cause
from deployments.rules.limits import compute_resource_limits
from node.machines.rules.quantities import format_byte_size
from node.machines.services.disk_usage import sum_kept_container_bytes
from node.selectors import find_onboarded_resources

TOO_LARGE = "kept_files_too_large"
KEEPS_CONTAINER = Q(**{f"spec__execution__params__{KEEP}": True})
HOLDS_RESULTS = Q(held_bytes__gt=0, status__in=states.ALLOCATION_TERMINAL)


def list_kept_containers() -> QuerySet[Allocation]:
    """Return the allocations whose container stays after its end.

    With `keep_container` it stays while a further attempt may come. It also stays with results that were not stored.
    """
    return Allocation.objects.filter(
        _build_may_keep_filter(), (KEEPS_CONTAINER & _build_restartable_filter()) | HOLDS_RESULTS
    )


def list_resumable_allocations() -> QuerySet[Allocation]:
    """Return the allocations, also those on other sites, that may start again in their containers."""
    return Allocation.objects.filter(
        KEEPS_CONTAINER, _build_restartable_filter(), deployment__delete_wanted=False
    )


def list_startable_deployments() -> QuerySet[Deployment]:
    """Return the deployments that need their files and images.

    They are expected to run, have kept containers, or have a job that has recently ended without finishing.
    """
    unfinished_jobs = (
        Allocation.objects.alias(known_end=END_KNOWN_AT)
        .filter(
            current=True,
            resume__isnull=False,
            deployment__series="",
            deployment__delete_wanted=False,
            known_end__gt=timezone.now() - timedelta(seconds=NUMBERS.log_kept_s),
        )
        .exclude(Q(status=Allocation.Status.COMPLETED) | Q(deployment__job__is_deleted=True))
    )
    return Deployment.objects.filter(
        EXPECTED_TO_RUN
        | Q(pk__in=list_resumable_allocations().values("deployment"))
        | Q(pk__in=unfinished_jobs.values("deployment"))
    )


def list_result_holders() -> QuerySet[Allocation]:
    """Return the allocations whose last execution has the only copy of results."""
    return Allocation.objects.filter(HOLDS_RESULTS)


def would_replace_held_results(instance: Allocation) -> bool:
    """Return whether a job's next attempt would replace the container that has its only complete results."""
    return (
        bool(instance.held_bytes)
        and instance.type == AllocationType.TASK
        and not instance.workload.keep_container
    )


def map_kept_containers(deployment_ids: Collection[str]) -> dict[str, list[str]]:
    """Return for each deployment the ids of its allocations whose containers stay."""
    kept: dict[str, list[str]] = {key: [] for key in deployment_ids}
    # Most deployments need no look at other sites.
    if Allocation.objects.filter(KEEPS_CONTAINER | HOLDS_RESULTS, deployment__in=deployment_ids).exists():
        for deployment_id, key in (
            list_kept_containers().filter(deployment__in=kept).values_list("deployment", "pk")
        ):
            kept[deployment_id].append(key)
    return kept


def require_kept_files_fit(instances: Iterable[Allocation]) -> None:
    """Raise Refusal for a container whose own files are above its disk limit. It would end again at once."""
    for instance in instances:
        if instance.reason != Cause.DISK_LIMIT or not instance.workload.keep_container:
            continue
        size = sum_kept_container_bytes(instance.node, allocation_id=instance.pk)
        offer = find_onboarded_resources(instance.node) or instance.resources
        limit = compute_resource_limits(
            instance.parsed_spec.resources.details, instance.resources, offer
        ).disk_bytes
        if size > limit:
            raise Refusal(
                TOO_LARGE,
                f"the container of {instance.name} has {format_byte_size(size)} of files, "
                f"and may have {format_byte_size(limit)}",
                status=409,
                hint=f"`docker cp` on {instance.node.name} saves them; {DMS} deploy --replace starts without them",
            )


def _build_may_keep_filter() -> Q:
    """Return the condition for allocations that may leave anything on their node."""
    offered = Q(node__onboarding__isnull=False, deployment__delete_wanted=False)
    return offered & ~Q(deployment__site__in=get_site_context().parted)


def _build_restartable_filter() -> Q:
    """Return the condition for allocations whose next attempt would start in the container of the last one."""
    since = timezone.now() - timedelta(seconds=NUMBERS.crashed_kept_s)
    crashed_long_ago = Q(status=Allocation.Status.FAILED, deployment__completed_at__lte=since) & ~Q(
        deployment__in=Deployment.objects.filter(PAUSED)
    )
    retired = Q(desired=states.Desired.RETIRE, status__in=states.ALLOCATION_TERMINAL)
    return ~crashed_long_ago & ~retired
