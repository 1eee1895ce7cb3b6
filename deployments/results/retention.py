"""Decides how long versions of results stay, and limits those that nobody has downloaded.

Age and limits delete a version only if somebody else has it, or if a later attempt has taken its place.
"""

from datetime import datetime, timedelta
from typing import Final

from django.db.models import Exists, F, OuterRef, Q, QuerySet, Sum
from django.db.models.functions import Coalesce
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason
from capabilities.selectors import get_site_context
from deployments.allocations.services.kept_containers import HOLDS_RESULTS, list_result_holders
from deployments.models import (
    ARRAY_SERIES_PREFIX,
    EXPECTED_TO_RUN,
    Allocation,
    Array,
    Deployment,
    ResultsVersion,
)
from deployments.models.allocation import END_KNOWN_AT
from deployments.results.rules.descriptions import OmissionKind
from deployments.rules import states
from deployments.rules.reasons import RESULTS_STORE
from node.machines.rules.quantities import format_byte_size
from node.notices.rules import Kind
from node.notices.services import mark_causes_resolved_except, notify_person
from node.workers.rules import is_on_worker_node

# The job's own site has the files, or no longer wants them.
DELIVERED = ~Q(allocation__deployment__site="") & (
    Q(fetched_at__isnull=False) | Q(is_superseded=True) | Q(allocation__deployment__job__is_deleted=True)
)

NAMED_MAX: Final = 3
NOTICE_PREFIX: Final = "results:"


def list_unfetched_versions() -> QuerySet[ResultsVersion]:
    """Return the versions whose files exist nowhere else. A copy counts unless something newer has its content."""
    newer = _select_versions_of_same_job().filter(
        Q(is_final=True, attempt__gte=OuterRef("attempt")) | Q(taken_at__gt=OuterRef("taken_at")),
        Q(omissions=[]) | Q(size_bytes__gte=OuterRef("size_bytes")),
        size_bytes__gt=0,
    )
    return ResultsVersion.objects.filter(
        Q(is_final=True) | ~Exists(newer),
        fetched_at=None,
        is_superseded=False,
        size_bytes__gt=0,
        allocation__deployment__delete_wanted=False,
    ).exclude(allocation__deployment__job__is_deleted=True)


def _select_versions_of_same_job() -> QuerySet[ResultsVersion]:
    return ResultsVersion.objects.filter(
        allocation__deployment=OuterRef("allocation__deployment"),
        allocation__name=OuterRef("allocation__name"),
    )


def list_instances_with_results_elsewhere() -> QuerySet[Allocation]:
    """Return the instances that have ended on another site, which has yet to say what they have left."""
    answers = ResultsVersion.objects.filter(
        allocation=OuterRef("pk"), attempt=OuterRef("attempt"), is_final=True
    )
    return Allocation.objects.filter(
        ~Exists(answers),
        spec__results__isnull=False,
        status__in=states.ALLOCATION_TERMINAL,
        attempt__gt=0,
        deployment__delete_wanted=False,
    ).exclude(node__site="")


def _list_versions_held_elsewhere() -> QuerySet[ResultsVersion]:
    """Return the versions whose rest is in a container on another site, which removes it with the job."""
    # SQLite cannot search a JSON list for an object.
    return ResultsVersion.objects.filter(
        omissions__icontains=f'"{OmissionKind.RETAINED}"',
        attempt=F("allocation__attempt"),
        allocation__deployment__delete_wanted=False,
    ).exclude(allocation__node__site="")


def list_instances_with_held_results() -> QuerySet[Allocation]:
    """Return the ended instances, also on other sites, whose last container has the only copy of some results."""
    held_elsewhere = Q(pk__in=_list_versions_held_elsewhere().order_by().values("allocation"))
    return Allocation.objects.filter(HOLDS_RESULTS | held_elsewhere, status__in=states.ALLOCATION_TERMINAL)


def build_only_copy_filter(instance_field: str = "deployment") -> Q:
    """Return the condition for deployments that may have the only copy of results. With `pk`: for instances."""
    version_field = f"allocation__{instance_field}"
    return (
        Q(pk__in=list_unfetched_versions().order_by().values(version_field))
        | Q(pk__in=_list_versions_held_elsewhere().order_by().values(version_field))
        | Q(pk__in=list_instances_with_results_elsewhere().order_by().values(instance_field))
        | Q(pk__in=list_result_holders().order_by().values(instance_field))
    )


def describe_unfetched_results(deployments: QuerySet[Deployment]) -> str:
    """Return which results of these deployments nobody has downloaded, as the subject of a sentence; empty if none."""
    versions = list_unfetched_versions().filter(allocation__deployment__in=deployments)
    size_bytes = versions.aggregate(size=Sum("size_bytes"))["size"]
    if size_bytes or deployments.filter(build_only_copy_filter()).exists():
        return format_unfetched_results(size_bytes or 0)
    return ""


def format_unfetched_results(size_bytes: int) -> str:
    """Return the phrase for results that nobody has downloaded. Without a size, they are still on their machine."""
    if not size_bytes:
        return "results that have not reached this site yet"
    return f"results of {format_byte_size(size_bytes)} that were never downloaded"


def build_continuable_filter() -> Q:
    """Return the condition for the versions with which an unfinished job would continue on their machine."""
    # An update retires an instance before its successor exists.
    just_ended = Q(known_end__gt=timezone.now() - timedelta(seconds=NUMBERS.files_clean_s))
    instances = (
        Allocation.objects.alias(first_attempt=Coalesce("results_since", 0), known_end=END_KNOWN_AT)
        .filter(
            (Q(current=True) & ~Q(desired=states.Desired.RETIRE)) | just_ended,
            deployment=OuterRef("allocation__deployment"),
            name=OuterRef("allocation__name"),
            node=OuterRef("allocation__node"),
            resume__isnull=False,
            first_attempt__lte=OuterRef("attempt"),
        )
        .exclude(status=Allocation.Status.COMPLETED)
    )
    return Q(Exists(instances), is_superseded=False)


def build_handed_over_filter() -> Q:
    """Return the condition for the versions that this node holds only for another node or site, which has them."""
    return DELIVERED | Q(is_collected=True) if is_on_worker_node() else DELIVERED


def is_handed_over(version: ResultsVersion) -> bool:
    """Return whether this node may have freed a version, and can get it back from the job's site."""
    return ResultsVersion.objects.filter(build_handed_over_filter(), pk=version.pk).exists()


def list_versions_to_keep(startable: QuerySet[Deployment]) -> QuerySet[ResultsVersion]:
    """Return the versions whose files this node needs. Only jobs of `startable` deployments may continue here."""
    may_continue = build_continuable_filter() & Q(
        allocation__deployment__in=startable.exclude(site__in=get_site_context().parted)
    )
    return ResultsVersion.objects.filter(~build_handed_over_filter() | may_continue).exclude(digest="")


def list_versions_of_ended_work() -> QuerySet[ResultsVersion]:
    """Return the stored versions of this site's own ended deployments."""
    ended = Deployment.objects.filter(site="", delete_wanted=False).exclude(EXPECTED_TO_RUN)
    return ResultsVersion.objects.filter(allocation__deployment__in=ended).exclude(digest="")


def build_starting_point_filter() -> Q:
    """Return the condition for the versions with which an unfinished job would continue on any machine."""
    unfinished = Allocation.objects.filter(
        current=True, deployment=OuterRef("allocation__deployment"), checkpoint=OuterRef("digest")
    ).exclude(status=Allocation.Status.COMPLETED)
    return build_continuable_filter() | Q(Exists(unfinished))


def prune_results_copies(now: datetime) -> int:
    """Delete the old copies of ended deployments, unless they are the last state of a job."""
    expired = (
        list_versions_of_ended_work()
        .alias(last_use=Coalesce(F("fetched_at"), F("taken_at")))
        .filter(is_final=False, last_use__lt=now - timedelta(seconds=NUMBERS.log_kept_s))
        .exclude(pk__in=list_unfetched_versions().values("pk"))
        .exclude(build_starting_point_filter() & Q(fetched_at__isnull=False))
    )
    return ResultsVersion.objects.filter(pk__in=list(expired.values_list("pk", flat=True))).delete()[0]


def list_owners_to_hold_back() -> dict[int, int]:
    """Return the bytes of those who have at least an even share of a full store, by their keys."""
    sizes = dict(_list_counted_versions().values_list("allocation__owner").annotate(Sum("size_bytes")))
    if sum(sizes.values()) <= NUMBERS.results_kept_max_bytes:
        return {}
    return {
        owner: size for owner, size in sizes.items() if size * len(sizes) > NUMBERS.results_kept_max_bytes
    }


def _list_counted_versions() -> QuerySet[ResultsVersion]:
    return list_versions_of_ended_work().filter(pk__in=list_unfetched_versions().values("pk")).order_by()


def find_full_store_reason(owner_id: int) -> Reason | None:
    """Return why the owner's new work with results has to wait, and what they can free."""
    if (size_bytes := list_owners_to_hold_back().get(owner_id)) is None:
        return None
    message = (
        f"the site's {format_byte_size(NUMBERS.results_kept_max_bytes)} for results are full, and you have "
        f"{format_byte_size(size_bytes)} that were never downloaded completely. "
        f"Download or delete some: {', '.join(_name_largest(owner_id))}"
    )
    hint = f"{DMS} delete NAME frees them; an administrator can raise DMS_RESULTS_KEPT_MAX_BYTES"
    return Reason(RESULTS_STORE, message, hint=hint)


def _name_largest(owner_id: int) -> list[str]:
    versions = _list_counted_versions().filter(allocation__owner=owner_id)
    is_task = {"allocation__deployment__series__startswith": ARRAY_SERIES_PREFIX}
    jobs = versions.exclude(**is_task).values_list("allocation__deployment", "allocation__deployment__name")
    sizes = {
        f"{name} ({key[:8]})": size
        for key, name, size in jobs.annotate(size=Sum("size_bytes")).order_by("-size")[:NAMED_MAX]
    }
    arrays = versions.filter(**is_task).values_list("allocation__deployment__series")
    for series, size in arrays.annotate(size=Sum("size_bytes")).order_by("-size")[:NAMED_MAX]:
        for array in Array.objects.filter(pk=series.removeprefix(ARRAY_SERIES_PREFIX)).only("name"):
            sizes[f"the array {array.name} ({array.pk[:8]})"] = size
    largest = sorted(sizes, key=sizes.__getitem__, reverse=True)[:NAMED_MAX]
    return [f"{name} has {format_byte_size(sizes[name])}" for name in largest]


def notify_of_full_store() -> None:
    """Tell the people whose new work has to wait what they can free."""
    keys = []
    for owner in Identity.objects.filter(pk__in=list_owners_to_hold_back()):
        if reason := find_full_store_reason(owner.pk):
            keys.append(key := f"{NOTICE_PREFIX}{owner.pk}")
            text = f"New jobs wait, because {reason.message}."
            notify_person(
                owner,
                Kind.NEARLY_USED,
                key=key,
                title="Your results fill the site",
                text=text,
                path="/deployments/",
            )
    mark_causes_resolved_except(Kind.NEARLY_USED, keys=keys, prefix=NOTICE_PREFIX)
