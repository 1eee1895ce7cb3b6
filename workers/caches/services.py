"""Protects a cache while jobs use it, and clears it."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from django.conf import settings
from django.utils import timezone

from deployments.caches.selectors import has_cache
from deployments.models import Allocation
from deployments.volumes.unnamed import VolumeBusyError
from node.machines.services.hardware import record_node_event
from node.models import Volume
from node.statements import CacheCleared, ClearingCause
from node.volumes.person_keys import derive_keeper_folder
from node.volumes.rules import EMPTY_CACHE_BYTES, JOB_CACHE_VOLUME
from node.volumes.services import end_cache_use, list_caches, record_cache_use, request_volume_deletion
from workers.executors.base import Cause, ExecutorError
from workers.volumes.folders import get_volume_folder
from workers.volumes.services import purge_deleted_volume, set_deleted_volumes_aside


@contextmanager
def use_cache_from_start(allocation: Allocation) -> Iterator[None]:
    """Protect the cache of a job from its start in the block until `release_cache`. Raise VolumeBusyError to wait."""
    if has_cache(allocation):
        _acquire_cache(allocation)
    try:
        yield
    except ExecutorError as error:
        # An engine that has not answered may have started the job.
        if error.cause is not Cause.ENGINE_UNREACHABLE:
            release_cache(allocation)
        raise


def _acquire_cache(allocation: Allocation) -> None:
    node, folder = allocation.node, derive_keeper_folder(allocation.storage_owner_key)
    if get_overfull_marker(folder).exists():
        for cache in list_caches().filter(node=node, folder=folder):
            if allocation.pk not in cache.charges and not clear_cache(cache, ClearingCause.SPACE_NEEDED):
                raise VolumeBusyError("its cache is cleared")
    while not record_cache_use(
        node, owner=allocation.owner, folder=folder, allocation_id=allocation.pk, now=timezone.now()
    ):
        set_deleted_volumes_aside(node)


def release_cache(allocation: Allocation) -> None:
    """Note that the attempt of a job has ended, so that its cache can be cleared."""
    if has_cache(allocation):
        folder = derive_keeper_folder(allocation.storage_owner_key)
        end_cache_use(allocation.node, folder=folder, allocation_id=allocation.pk, now=timezone.now())


def get_overfull_marker(folder: str) -> Path:
    """Return the file which says that a person's cache must be cleared before a job gets it again."""
    return get_volume_folder(settings.DMS_HOME.root, folder, JOB_CACHE_VOLUME) / "overfull"


def clear_cache(cache: Volume, cause: ClearingCause) -> bool:
    """Delete a cache now. Return False if a job uses it.

    Its folder is renamed first, so a job finds all of it or nothing. After a kill, the sweep of volumes deletes
    the rest.
    """
    if not request_volume_deletion(cache):
        return False
    set_deleted_volumes_aside(cache.node)
    for row in Volume.objects.filter(pk=cache.pk):
        purge_deleted_volume(row)
    if cache.used_bytes > EMPTY_CACHE_BYTES:
        record_node_event(cache.node, "image", CacheCleared(str(cache.owner or ""), cache.used_bytes, cause))
    return True
