"""Reads the disk space that guests use on this site's machines."""

from collections import Counter, defaultdict
from typing import Any, Final

from django.db.models import QuerySet, Sum

from capabilities.models import Identity
from deployments.formats.bundle import CACHES_VOLUME, COPIES_VOLUME, DATASETS_VOLUME, FILES_VOLUME
from deployments.lending.messages import SiteDisk
from node.guests.agreement_selectors import is_former_guest
from node.machines.services.disk_usage import OUTPUT_BYTES, list_counted_kept_containers
from node.models import GuestOutput, Image, Volume
from node.volumes.rules import EMPTY_CACHE_BYTES, JOB_CACHE_VOLUME

ON_OWN_MACHINES: Final = {"owner__kind__in": Identity.GUEST_KINDS, "node__site": "", "node__left_at": None}
# The site stores these things in hidden volumes. Results share their chunks with the uploads.
FIELD_BY_VOLUME_NAME: Final = {
    FILES_VOLUME: "uploads_bytes",
    DATASETS_VOLUME: "datasets_bytes",
    COPIES_VOLUME: "datasets_bytes",
    CACHES_VOLUME: "images_bytes",
    JOB_CACHE_VOLUME: "caches_bytes",
}


def list_site_disks() -> list[SiteDisk]:
    """Return the disk use of each guest that has stored something here, the largest first."""
    sizes: defaultdict[int, Counter[str]] = defaultdict(Counter)
    volumes = Volume.objects.filter(**ON_OWN_MACHINES, missing_at=None)
    volumes = volumes.exclude(delete_wanted=True, settled_bytes=0)  # a cache that is being cleared
    volumes = volumes.exclude(name=JOB_CACHE_VOLUME, used_bytes__lte=EMPTY_CACHE_BYTES)
    for owner_id, name, size in volumes.values_list("owner", "name", "used_bytes"):
        sizes[owner_id][FIELD_BY_VOLUME_NAME.get(name, "volumes_bytes")] += size
    for field, rows, column in (
        ("results_bytes", GuestOutput.objects.all(), "results_bytes"),
        ("logs_bytes", GuestOutput.objects.all(), "log_bytes"),
        ("images_bytes", Image.objects.filter(brought=True), "counted_bytes"),
        ("kept_containers_bytes", list_counted_kept_containers(), "size_bytes"),
    ):
        for owner_id, size in _sum_guest_bytes(rows, column, by="owner").items():
            sizes[owner_id][field] += size
    for parts in sizes.values():
        parts["uploads_bytes"] = max(0, parts["uploads_bytes"] - parts["results_bytes"])
    disks = [
        SiteDisk(
            site=str(owner),
            did=owner.did,
            ended=is_former_guest(owner),
            total_bytes=sizes[owner.pk].total(),
            **sizes[owner.pk],
        )
        for owner in Identity.objects.filter(pk__in=sizes)
    ]
    return sorted(disks, key=lambda disk: (-disk.total_bytes, disk.site))


def sum_stored_bytes_by_node() -> Counter[object]:
    """Return the part of each node's offer that guests hold without a reservation."""
    return (
        _sum_guest_bytes(Volume.objects.all(), "settled_bytes", by="node")
        - _sum_guest_bytes(GuestOutput.objects.all(), "results_bytes", by="node")
        + _sum_guest_bytes(GuestOutput.objects.all(), OUTPUT_BYTES, by="node")
        + _sum_guest_bytes(Image.objects.filter(brought=True), "counted_bytes", by="node")
        + _sum_guest_bytes(list_counted_kept_containers(), "size_bytes", by="node")
    )


def _sum_guest_bytes(rows: QuerySet[Any], column: object, *, by: str) -> Counter[Any]:
    sums = rows.filter(**ON_OWN_MACHINES).order_by().values_list(by).annotate(size=Sum(column))
    return Counter(dict(sums))
