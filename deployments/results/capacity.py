"""Limits the results that nobody has downloaded. They are never deleted for that, so their owner's new work waits."""

from typing import Final

from django.db.models import QuerySet, Sum

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason
from deployments.models import ARRAY_SERIES_PREFIX, Array, ResultsVersion
from deployments.results.retention import list_unfetched_versions, list_versions_of_ended_work
from deployments.rules.reasons import RESULTS_STORE
from node.machines.rules.quantities import format_byte_size
from node.notices.rules.kinds import Kind
from node.notices.services import mark_causes_resolved_except, notify_person

NAMED_MAX: Final = 3
NOTICE_PREFIX: Final = "results:"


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
