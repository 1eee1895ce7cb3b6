"""Clears the unused caches that nobody needs any more, or whose space is needed."""

from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import timedelta

from django.conf import settings
from django.db.models import Sum
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.full_disk import find_engine_root
from deployments.allocations.selectors import load_last_disk_use
from deployments.models import Allocation
from deployments.rules.limits import CacheSize, Shortage, choose_caches_to_clear
from node.guests.agreement_selectors import is_former_guest
from node.machines.services.ledger import ledger
from node.models import Node, Volume
from node.statements import ClearingCause
from node.volumes.services import list_caches
from workers.caches.services import clear_cache
from workers.volumes.limits import iter_owner_limits, measure_disk_at


def maintain_caches(node: Node, shortfall_bytes: int = 0) -> int:
    """Clear the unused caches that are due, and return their size.

    `shortfall_bytes`: how many bytes somebody needs beyond those that are free on the engine's disk.
    """
    caches = list(list_caches().filter(node=node).select_related("node", "owner__user"))
    causes = {cache.pk: cause for cache in caches if not cache.charges and (cause := _find_expiry(cache))}
    freed_bytes = sum(
        cache.used_bytes for cache in caches if cache.pk in causes and clear_cache(cache, causes[cache.pk])
    )
    remaining = [cache for cache in caches if cache.pk not in causes]
    unused = {cache.pk: cache for cache in remaining if cache.used_bytes and not cache.charges}
    if not unused:
        return freed_bytes
    sizes = [CacheSize(cache.pk, cache.owner_id, cache.used_bytes) for cache in unused.values()]
    shortages = list(_iter_shortages(node, remaining, shortfall_bytes - freed_bytes))
    for size in choose_caches_to_clear(sizes, shortages):
        if clear_cache(unused[size.volume_id], ClearingCause.SPACE_NEEDED):
            freed_bytes += size.used_bytes
    return freed_bytes


def clear_caches_if_disk_is_short(node: Node) -> None:
    """Keep the owner's reserve free. Work that was promised the space of unused caches may write it within seconds."""
    disk = measure_disk_at(settings.DMS_HOME.root)
    if disk.free_bytes < disk.reserve_bytes:
        maintain_caches(node)


def _find_expiry(cache: Volume) -> ClearingCause | None:
    if cache.owner is None or _has_left(cache.owner):
        return ClearingCause.OWNER_LEFT
    unused_for = timezone.now() - (cache.mounted_at or cache.created_at)
    return ClearingCause.UNUSED if unused_for > timedelta(seconds=NUMBERS.job_cache_kept_s) else None


def _has_left(owner: Identity) -> bool:
    return is_former_guest(owner) if owner.is_guest else owner.is_disabled


def _iter_shortages(node: Node, caches: Sequence[Volume], shortfall_bytes: int) -> Iterator[Shortage]:
    """Yield by how much the node's caches exceed each limit. Those of single owners come first."""
    view, needed_by_owner = ledger(node), _sum_excess_by_owner(node)
    for cache in caches:
        needed_by_owner[cache.owner_id] += cache.used_bytes
    for owner in {cache.owner for cache in caches if cache.owner}:
        elsewhere = list_caches().filter(owner=owner, node__left_at=None).exclude(node=node)
        elsewhere_bytes = elsewhere.aggregate(size=Sum("used_bytes"))["size"] or 0
        for _, left_bytes in iter_owner_limits(node, owner, view.onboarded, elsewhere_bytes=elsewhere_bytes):
            yield Shortage(needed_by_owner[owner.pk] - left_bytes, owner.pk)
    yield Shortage(needed_by_owner.total() - view.unused_disk_bytes)
    disk = measure_disk_at(settings.DMS_HOME.root)
    yield Shortage(disk.reserve_bytes + view.committed.disk_bytes - disk.free_bytes)
    if _shares_disk_with_engine():
        yield Shortage(shortfall_bytes)


def _sum_excess_by_owner(node: Node) -> Counter[int | None]:
    """Return what the running work of each owner has written beyond its reservations."""
    excess: Counter[int | None] = Counter()
    for allocation in Allocation.objects.filter(node=node, status=Allocation.Status.RUNNING):
        excess[allocation.owner_id] += max(
            0, load_last_disk_use(allocation) - allocation.resources.disk_bytes
        )
    return excess


def _shares_disk_with_engine() -> bool:
    home = settings.DMS_HOME.root
    return (find_engine_root(home) or home).stat().st_dev == home.stat().st_dev
