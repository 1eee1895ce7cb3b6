"""Records the images on this node's engine. Deletes those that nothing has used for long, or whose room is needed."""

from __future__ import annotations

import functools
import logging
import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, TypeVar

from django.conf import settings
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.spec.ensemble.model import AllocationType
from deployments.spec.ensemble.workload.model import Workload
from deployments.spec.ensemble.workload.options import RegistryLogin
from deployments.storage.image.retention import (
    backfill_instance_images,
    list_rollback_images,
    list_scheduled_images,
)
from deployments.storage.image.selectors import list_images_in_use, list_pending_images
from deployments.storage.secret.services import find_registry_login
from node.image.rules import StoredImage, compute_image_disk_usage, resolve_image_ids, select_images_to_delete
from node.image.services import (
    ObservedImage,
    cancel_image_deletion,
    finish_image_pull,
    list_pending_pulls,
    record_pull_progress,
    require_image_capacity,
    sync_image_rows,
)
from node.machine.rules.quantities import format_byte_size
from node.machine.services import onboarding
from node.machine.services.hardware import record_node_event, require_machine_usage
from node.machine.services.ledger import find_free_capacity, ledger
from node.models import Image, Node
from node.wake import format_node_queue
from node.workers.rules import is_on_worker_node
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.executors.registry import executors
from workers.runtime.pool import send_once

if TYPE_CHECKING:
    from workers.executors.docker.executor import DockerExecutor
    from workers.images.stock import Seen, Stock

logger = logging.getLogger(__name__)
Result = TypeVar("Result")
# The words of the engine when its disk is full.
FULL = "no space left on device"
# How many bytes to free before each further try to pull an image. Nobody knows its size beforehand.
LACKING = (1, 256 << 20, 1 << 30, 4 << 30, 1 << 62)
RECORDING = threading.Lock()
PULL = "workers.tasks.images.pull"


def _docker_of(node: Node) -> DockerExecutor | None:
    from workers.executors.docker.executor import DockerExecutor

    found = executors(node.identity.did).get("docker")
    return found if isinstance(found, DockerExecutor) else None


def stock_of(node: Node) -> Stock | None:
    """Return the images of the node's engine, or None for a node without one."""
    return docker.stock if (docker := _docker_of(node)) else None


def own_images_build(node: Node) -> None:
    """Build the helper images of an onboarded node. If that fails, the first use tries again and says why."""
    if (docker := _docker_of(node)) and onboarding.is_onboarded(node):
        with suppress(ExecutorError):
            docker.own_images_build()


def turn(node: Node, lacking: int = 0) -> int:
    """Record the images, delete those that are due, and pull those that somebody has asked for.

    `lacking`: how many bytes a pull needs beyond those that are free. Return how many bytes were freed.
    """
    stock = stock_of(node)
    state = (node.executors or {}).get("docker") or {}
    for row in list_pending_pulls(node):
        if stock is not None and state.get("available"):
            send_once(PULL, row.pk, queue=format_node_queue(node.pk))
        else:
            finish_image_pull(
                row, f"{node.name} has no container engine: {state.get('detail') or 'none was found'}"
            )
    if stock is None or not state.get("available"):
        return 0
    seen, stored = _record(node, stock)
    wanted = _wanted_gone(node, seen)
    lacking = max(lacking, bytes_lacking(node))
    due = select_images_to_delete(
        stored,
        now=timezone.now(),
        kept_s=NUMBERS.image_kept_s,
        needed_bytes=lacking,
    )
    freed = 0
    by_id = {one.image_id: one for one in seen}
    for key in dict.fromkeys([*(wanted & by_id.keys()), *due]):
        freed += _delete(node, stock, by_id[key], asked=key in wanted)
    if freed or wanted:
        _record(node, stock)
    return freed + _delete_caches(node, 0.0 if lacking > freed else NUMBERS.image_kept_s)


def _delete_caches(node: Node, unused_s: float) -> int:
    """Delete the caches that no build has used for so long, and return their size."""
    from workers.images.building import caches

    if freed := caches.clean(settings.DMS_HOME.root, unused_s):
        record_node_event(node, "image", f"deleted caches of builds ({format_byte_size(freed)})")
    return freed


def _wanted_gone(node: Node, seen: Sequence[Seen]) -> set[str]:
    """Return the images that people have asked to delete, and that can go now.

    A request ends if something has begun to use the image since. It waits for the node's own ended containers: those
    of a deleted deployment go a moment after it.
    """
    wanted = set(Image.objects.filter(node=node, delete_wanted=True).values_list("image_id", flat=True))
    if not wanted:
        return wanted
    used = resolve_image_ids(list_images_in_use(node), _names(seen)) | {
        one.image_id for one in seen if one.containers
    }
    for key in wanted & used:
        cancel_image_deletion(node, key)
    return wanted - used - {one.image_id for one in seen if one.busy}


def _names(seen: Iterable[Seen]) -> dict[str, tuple[str, ...]]:
    return {one.image_id: (*one.names, *one.digests) for one in seen}


def _record(node: Node, stock: Stock) -> tuple[list[Seen], list[StoredImage]]:
    """Store the images that are on the engine now, and return them, also with what uses them."""
    with RECORDING:  # an older list must not replace a newer one
        seen = stock.look()
        images = _stored(node, seen)
        _store(node, seen, images)
    backfill_instance_images(
        node, {key: (one.image_id, one.digests) for one in seen for key in one.executions}
    )
    return seen, images


def _store(node: Node, seen: Sequence[Seen], images: Sequence[StoredImage]) -> None:
    counts, busy = compute_image_disk_usage(images), {one.key for one in images if one.busy}
    sync_image_rows(
        node,
        [
            ObservedImage(
                image_id=one.image_id,
                names=one.names or one.digests,
                size_bytes=one.size_bytes,
                counted_bytes=counts.get(one.image_id, 0),
                busy=one.image_id in busy,
                containers=one.containers,
                used_at=_used_at(one),
                brought=one.brought is not None,
                owner_did=one.brought.owner if one.brought else "",
                deployment_id=one.brought.deployment if one.brought else "",
            )
            for one in seen
        ],
    )


def _stored(node: Node, seen: Iterable[Seen]) -> list[StoredImage]:
    """Return the images with what uses them now: containers, and allocations that have not ended.

    An image for which a deployment waits counts as just used: it does not expire, and is the last to give up its room.
    Those of the last versions and of schedules do not expire either, and go just before it.
    """
    names = _names(seen)
    asked, awaited = (
        resolve_image_ids(list_images_in_use(node), names),
        resolve_image_ids(list_pending_images(node), names),
    )
    kept = awaited | resolve_image_ids(list_rollback_images(node) | list_scheduled_images(node), names)
    return [
        StoredImage(
            key=one.image_id,
            layers=one.layers,
            used_at=timezone.now() if one.image_id in awaited else _used_at(one),
            brought=one.brought is not None,
            busy=one.busy or one.image_id in asked,
            kept=one.image_id in kept,
        )
        for one in seen
    ]


def _used_at(one: Seen) -> datetime:
    return one.brought.used_at if one.brought else one.created_at


def bytes_lacking(node: Node) -> int:
    """Return how many bytes are missing: in the ledger, where images may hold what was promised to workloads, or on
    the disk, where the site needs some room itself."""
    view = ledger(node)
    promised = view.allocated.disk_bytes + view.committed.disk_bytes
    over = promised + view.stored_bytes - view.onboarded.disk_bytes if view.onboarded.disk_bytes else 0
    try:
        free = require_machine_usage(node).disk_free_bytes
    except Refusal:
        return over
    return max(over, view.committed.disk_bytes + NUMBERS.home_min_free_bytes - free)


def _delete(node: Node, stock: Stock, one: Seen, *, asked: bool) -> int:
    """Delete an image, and return its size; 0 when it stays because something uses it again."""
    name = next(iter(one.names), one.image_id.removeprefix("sha256:")[:12])
    try:
        stock.remove(one.image_id)
    except ExecutorError as error:
        logger.info("image %s stays: %s", name, error.detail)
        cancel_image_deletion(node, one.image_id)
        return 0
    why = "on request" if asked else f"unused since {_used_at(one):%Y-%m-%d %H:%M} UTC"
    record_node_event(
        node, "image", f"deleted the image {name} ({format_byte_size(one.size_bytes)}), {why}", image=name
    )
    return one.size_bytes


def _login(row: Image) -> RegistryLogin | None:
    """Return the login of the person who wants the image. Only the host node can read it."""
    if row.owner is None or is_on_worker_node():
        return None
    return find_registry_login(row.owner, row.wanted)


def pull(node: Node, stock: Stock, row: Image) -> None:
    """Pull an image that somebody has asked for, and store the result."""
    live = True

    def told(text: str) -> None:
        nonlocal live
        live = record_pull_progress(row, text)

    request = ExecutionRequest(
        execution_id=f"image-{row.pk}",
        allocation_id="",
        deployment_id="",
        attempt=1,
        node_did=node.identity.did,
        owner_did=row.owner.did if row.owner else "",
        type=AllocationType.TASK,
        workload=Workload(image=row.wanted, pull_policy="always", registry_login=_login(row)),
        cpu_centicores=0,
        ram_bytes=0,
        disk_bytes=0,
        work_dir=settings.DMS_HOME.path("work"),
        too_large=functools.partial(full_for, node, row.owner_id),
        progress=told,
        cancelled=lambda: not live,
    )
    try:
        with_room(node, functools.partial(stock.pull, request))
        _record(node, stock)
        finish_image_pull(row)
    except ExecutorError as error:
        finish_image_pull(row, "" if error.cause is Cause.STOPPED else error.detail)


def with_room(node: Node, work: Callable[[], Result]) -> Result:
    """Do work that may pull an image. While the disk is too full for it, delete unused images and try again.

    If nothing is left to delete, the ExecutorError says what holds the disk. New images are listed and count at once.
    """
    try:
        return _with_room(node, work)
    finally:
        if (stock := stock_of(node)) is not None and stock.has_news:
            with suppress(ExecutorError, OSError):  # the next turn finds them
                _record(node, stock)


def _with_room(node: Node, work: Callable[[], Result]) -> Result:
    for lacking in LACKING:
        try:
            return work()
        except ExecutorError as error:
            if FULL not in error.detail.lower():
                raise
            if not turn(node, lacking):
                detail = f"{error.detail}; {held(node)}"
                raise ExecutorError(error.cause, detail, transient=error.transient) from error
    return work()


def full_for(node: Node, owner_id: int | None, least_bytes: int) -> str:
    """Return why an image of at least so many bytes has no room on the node, or in its owner's part; else "".

    The room of unused images counts as free.
    """
    try:
        require_image_capacity(node, owner_id, least_bytes)
    except Refusal as refusal:
        return refusal.detail_with_hint
    free = find_free_capacity(node, {})
    if free is None or least_bytes <= free[0].free.disk_bytes:
        return ""
    there = format_byte_size(free[0].free.disk_bytes)
    return f"it has more than {format_byte_size(least_bytes)}, and the node has {there} left of what it offers; {held(node)}"


def held(node: Node) -> str:
    """Return a sentence about what holds the disk, with the commands that show it."""
    view = ledger(node)
    parts = [("images", view.images), ("volumes", view.volumes), ("running workloads", view.allocated)]
    parts.append(("kept containers", view.kept_containers))
    told = ", ".join(
        f"{name} hold {format_byte_size(part.disk_bytes)}" for name, part in parts if part.disk_bytes
    )
    return f"{told or 'other programs hold the disk'}: see {DMS} image list and {DMS} volume list"
