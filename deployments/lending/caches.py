"""Clears the caches that the people of other sites have on this site's machines."""

from django.db import transaction

from capabilities.models import Identity
from deployments.lending.disk import ON_OWN_MACHINES
from deployments.lending.messages import ClearedCaches
from deployments.volumes.removal import DISK_CLEANUP_TASK
from node.models import Node
from node.volumes.caches import list_caches
from node.volumes.services import request_volume_deletion
from node.wake import enqueue_on_commit, format_node_queue


@transaction.atomic
def clear_guest_caches(*, site: Identity | None, node: Node | None) -> ClearedCaches:
    """Delete the caches that no job uses, optionally of one site or on one machine. The workers remove their files."""
    caches = list_caches().filter(**ON_OWN_MACHINES).order_by("pk")
    if site:
        caches = caches.filter(owner=site)
    if node:
        caches = caches.filter(node=node)
    cleared = [cache for cache in caches if request_volume_deletion(cache)]
    for node_id in {cache.node_id for cache in cleared}:
        enqueue_on_commit(DISK_CLEANUP_TASK, queue=format_node_queue(node_id))
    return ClearedCaches(
        cleared_bytes=sum(cache.used_bytes for cache in cleared),
        in_use_bytes=sum(cache.used_bytes for cache in caches if cache not in cleared),
    )
