"""The rows of the caches of jobs. A cache is a volume that is in use while it has charges.

A cache holds no part of the ledger or of a quota. It counts as the disk of the jobs that use it, and otherwise gives
way to all else.
"""

from datetime import datetime

from django.db import transaction
from django.db.models import QuerySet

from capabilities.models import Identity
from node.models import Node, Volume
from node.volumes.rules import JOB_CACHE_VOLUME


def list_caches() -> QuerySet[Volume]:
    """Return the caches on this site's machines, the least recently used first."""
    return Volume.objects.filter(name=JOB_CACHE_VOLUME, delete_wanted=False).order_by("mounted_at", "pk")


@transaction.atomic
def record_cache_use(node: Node, *, owner: Identity, folder: str, allocation_id: str, now: datetime) -> bool:
    """Protect a cache from deletion, and create its row if needed. Return False if its deletion has been requested."""
    row, _ = Volume.objects.select_for_update().get_or_create(
        node=node, folder=folder, name=JOB_CACHE_VOLUME, defaults={"owner": owner, "measured_at": now}
    )
    if row.delete_wanted:
        return False
    Volume.objects.filter(pk=row.pk).update(charges={allocation_id: 0} | row.charges, mounted_at=now)
    return True


@transaction.atomic
def end_cache_use(node: Node, *, folder: str, allocation_id: str, now: datetime) -> None:
    """Note that an allocation no longer uses a cache. After the last one, the cache is measured again."""
    for row in list_caches().filter(node=node, folder=folder).select_for_update():
        if row.charges.pop(allocation_id, None) is not None:
            measured_at = row.measured_at if row.charges else None
            Volume.objects.filter(pk=row.pk).update(
                charges=row.charges, mounted_at=now, measured_at=measured_at
            )
