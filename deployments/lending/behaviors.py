"""Behaviors of lending. Their paths lie below onboarding: who makes an offer may also pause it."""

from datetime import timedelta

from django.db import transaction

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.lending.disk import ON_OWN_MACHINES
from deployments.lending.guests import require_guest
from deployments.lending.messages import (
    ClearCachesRequest,
    ClearedCaches,
    LendingPauseRequest,
    LendingResponse,
)
from deployments.lending.selectors import load_lending_status
from deployments.lending.services import pause_lending, resume_lending
from deployments.volumes.removal import DISK_CLEANUP_TASK
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty
from node.actors.rules.phrases import ConditionalPhrase
from node.models import Node
from node.selectors import node_named
from node.volumes.services import list_caches, request_volume_deletion
from node.wake import enqueue_on_commit, format_node_queue

STATUS = "/dms/node/onboarding/lending/status"
PAUSE = "/dms/node/onboarding/lending/pause"
CLEAR_CACHES = "/dms/node/onboarding/lending/caches/clear"


@behavior(STATUS, request=Empty, response=LendingResponse)
def lending_status(call: Call, request: Empty) -> LendingResponse:
    """Return what runs on this site's machines for guests, against what the machines offer."""
    return load_lending_status(call.invoker)


@behavior(
    PAUSE,
    request=LendingPauseRequest,
    response=LendingResponse,
    changes=True,
    audit=ConditionalPhrase("Pause", True, "pause lending", "resume lending"),
)
def set_lending_paused(call: Call, request: LendingPauseRequest) -> LendingResponse:
    """Take no new work from guests, or take it again. Work of this site's own people is not affected."""
    node = node_named(request.node) if request.node else None
    if request.pause:
        until = call.now + timedelta(seconds=request.for_s) if request.for_s else None
        pause_lending(call.invoker, call.now, node=node, until=until, evicts=request.now)
    elif request.now or request.for_s:
        raise Refusal(
            "invalid_request", "Now and ForSeconds describe a pause", hint="leave them out to resume"
        )
    else:
        resume_lending(call.invoker, call.now, node=node)
    return load_lending_status(call.invoker)


@behavior(
    CLEAR_CACHES,
    request=ClearCachesRequest,
    response=ClearedCaches,
    changes=True,
    audit="clear the caches of guests[ from {Site:site}][ on {Node}]",
)
def clear_caches(call: Call, request: ClearCachesRequest) -> ClearedCaches:
    """Clear the caches that guests have here, except those that running jobs use."""
    return clear_guest_caches(
        site=require_guest(request.site) if request.site else None,
        node=node_named(request.node) if request.node else None,
    )


@transaction.atomic
def clear_guest_caches(*, site: Identity | None, node: Node | None) -> ClearedCaches:
    """Delete the caches that no job uses, optionally of one guest or on one machine. The workers remove their files."""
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
