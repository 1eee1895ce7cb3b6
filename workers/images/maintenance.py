"""Records the images on this node's engine. Deletes those that nothing has used for long, or whose room is needed."""

import functools
import logging
import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import datetime

from django.conf import settings
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.ensemble.model import AllocationType
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.options import RegistryLogin
from deployments.images.retention import (
    backfill_instance_images,
    list_rollback_images,
    list_scheduled_images,
)
from deployments.images.selectors import list_images_in_use, list_pending_images
from deployments.rules.progress import Progress
from deployments.secrets.services import find_registry_login
from node.images.rules import (
    StoredImage,
    compute_image_disk_usage,
    resolve_image_ids,
    select_images_to_delete,
)
from node.images.services import (
    ObservedImage,
    cancel_image_deletion,
    finish_image_pull,
    list_pending_pulls,
    record_pull_progress,
    require_image_capacity,
    sync_image_rows,
)
from node.machines.rules.quantities import format_byte_size
from node.machines.services import onboarding
from node.machines.services.hardware import record_node_event, require_machine_usage
from node.machines.services.ledger import find_free_capacity, ledger
from node.models import Image, Node
from node.statements import BuildCachesDeleted, ImageDeleted
from node.wake import format_node_queue
from node.workers.rules import is_on_worker_node
from workers.caches.maintenance import maintain_caches
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.executors.registry import get_executors
from workers.runtime.pool import send_once
lazy from workers.docker.executor import DockerExecutor
lazy from workers.images.building import caches
lazy from workers.images.inventory import EngineImage, ImageInventory

logger = logging.getLogger(__name__)
# The words of the engine when its disk is full.
FULL = "no space left on device"
# How many bytes to free before each further try to pull an image. Nobody knows its size beforehand.
RECLAIM_STEPS_BYTES = (1, 256 << 20, 1 << 30, 4 << 30, 1 << 62)
# Clearing a cache uses up no step, but the work may fill its own cache again each time.
RECLAIM_TRIES = 20
RECORDING = threading.Lock()
PULL = "workers.tasks.images.pull"


def find_docker_executor(node: Node) -> DockerExecutor | None:
    """Return the node's executor of containers, or None for a node without one."""
    executor = get_executors(node.identity.did).get("docker")
    return executor if isinstance(executor, DockerExecutor) else None


def find_image_inventory(node: Node) -> ImageInventory | None:
    """Return the images of the node's engine, or None for a node without one."""
    return docker.stock if (docker := find_docker_executor(node)) else None


def build_helper_images(node: Node) -> None:
    """Build the helper images of an onboarded node. If that fails, the first use tries again and says why."""
    if (docker := find_docker_executor(node)) and onboarding.is_onboarded(node):
        with suppress(ExecutorError):
            docker.build_own_images()


def maintain_images(node: Node, shortfall_bytes: int = 0) -> int:
    """Record the images, delete those that are due, and pull those that somebody has asked for.

    `shortfall_bytes`: how many bytes a pull needs beyond those that are free. Return how many bytes were freed.
    """
    inventory = find_image_inventory(node)
    state = (node.executors or {}).get("docker") or {}
    for row in list_pending_pulls(node):
        if inventory is not None and state.get("available"):
            send_once(PULL, row.pk, queue=format_node_queue(node.pk))
        else:
            finish_image_pull(
                row, f"{node.name} has no container engine: {state.get('detail') or 'none was found'}"
            )
    if inventory is None or not state.get("available"):
        return 0
    engine_images, stored = _record(node, inventory)
    wanted = _resolve_delete_requests(node, engine_images)
    shortfall_bytes = max(shortfall_bytes, compute_disk_shortfall(node))
    due = select_images_to_delete(
        stored,
        now=timezone.now(),
        kept_s=NUMBERS.image_kept_s,
        needed_bytes=shortfall_bytes,
    )
    freed = 0
    by_id = {image.image_id: image for image in engine_images}
    for key in dict.fromkeys([*(wanted & by_id.keys()), *due]):
        freed += _delete(node, inventory, by_id[key], on_request=key in wanted)
    if freed or wanted:
        _record(node, inventory)
    return freed + _delete_caches(node, 0.0 if shortfall_bytes > freed else NUMBERS.image_kept_s)


def _delete_caches(node: Node, unused_s: float) -> int:
    """Delete the caches that no build has used for so long, and return their size."""
    if freed := caches.delete_unused_caches(settings.DMS_HOME.root, unused_s):
        record_node_event(node, "image", BuildCachesDeleted(freed))
    return freed


def _resolve_delete_requests(node: Node, engine_images: Sequence[EngineImage]) -> set[str]:
    """Return the images that people have asked to delete, and that can go now.

    A request ends if something has begun to use the image since. It waits for the node's own ended containers: those
    of a deleted deployment go a moment after it.
    """
    wanted = set(Image.objects.filter(node=node, delete_wanted=True).values_list("image_id", flat=True))
    if not wanted:
        return wanted
    used = resolve_image_ids(list_images_in_use(node), _index_names(engine_images)) | {
        image.image_id for image in engine_images if image.containers
    }
    for key in wanted & used:
        cancel_image_deletion(node, key)
    return wanted - used - {image.image_id for image in engine_images if image.busy}


def _index_names(engine_images: Iterable[EngineImage]) -> dict[str, tuple[str, ...]]:
    return {image.image_id: (*image.names, *image.digests) for image in engine_images}


def _record(node: Node, inventory: ImageInventory) -> tuple[list[EngineImage], list[StoredImage]]:
    """Store the images that are on the engine now, and return them, also with what uses them."""
    with RECORDING:  # an older list must not replace a newer one
        engine_images = inventory.list_images()
        images = _annotate_usage(node, engine_images)
        _store(node, engine_images, images)
    backfill_instance_images(
        node, {key: (image.image_id, image.digests) for image in engine_images for key in image.executions}
    )
    return engine_images, images


def _store(node: Node, engine_images: Sequence[EngineImage], images: Sequence[StoredImage]) -> None:
    counts, busy = compute_image_disk_usage(images), {image.key for image in images if image.busy}
    sync_image_rows(
        node,
        [
            ObservedImage(
                image_id=image.image_id,
                names=image.names or image.digests,
                size_bytes=image.size_bytes,
                counted_bytes=counts.get(image.image_id, 0),
                busy=image.image_id in busy,
                containers=image.containers,
                used_at=_get_last_use(image),
                brought=image.brought is not None,
                owner_did=image.brought.owner if image.brought else "",
                deployment_id=image.brought.deployment if image.brought else "",
            )
            for image in engine_images
        ],
    )


def _annotate_usage(node: Node, engine_images: Iterable[EngineImage]) -> list[StoredImage]:
    """Return the images with what uses them now: containers, and allocations that have not ended.

    An image for which a deployment waits counts as just used: it does not expire, and is the last to give up its room.
    Those of the last versions and of schedules do not expire either, and go just before it.
    """
    names = _index_names(engine_images)
    in_use, awaited = (
        resolve_image_ids(list_images_in_use(node), names),
        resolve_image_ids(list_pending_images(node), names),
    )
    kept = awaited | resolve_image_ids(list_rollback_images(node) | list_scheduled_images(node), names)
    return [
        StoredImage(
            key=image.image_id,
            layers=image.layers,
            used_at=timezone.now() if image.image_id in awaited else _get_last_use(image),
            brought=image.brought is not None,
            busy=image.busy or image.image_id in in_use,
            kept=image.image_id in kept,
        )
        for image in engine_images
    ]


def _get_last_use(image: EngineImage) -> datetime:
    return image.brought.used_at if image.brought else image.created_at


def compute_disk_shortfall(node: Node) -> int:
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


def _delete(node: Node, inventory: ImageInventory, image: EngineImage, *, on_request: bool) -> int:
    """Delete an image, and return its size; 0 when it stays because something uses it again."""
    name = next(iter(image.names), image.image_id.removeprefix("sha256:")[:12])
    try:
        inventory.remove(image.image_id)
    except ExecutorError as error:
        logger.info("image %s stays: %s", name, error.detail)
        cancel_image_deletion(node, image.image_id)
        return 0
    event = ImageDeleted(name, image.size_bytes, unused_since=None if on_request else _get_last_use(image))
    record_node_event(node, "image", event, image=name)
    return image.size_bytes


def _find_login(row: Image) -> RegistryLogin | None:
    """Return the login of the person who wants the image. Only the host node can read it."""
    if row.owner is None or is_on_worker_node():
        return None
    return find_registry_login(row.owner, row.wanted)


def pull_requested_image(node: Node, inventory: ImageInventory, row: Image) -> None:
    """Pull an image that somebody has asked for, and store the result."""
    live = True

    def report_progress(progress: str | Progress) -> None:
        nonlocal live
        live = record_pull_progress(row, str(progress))

    request = ExecutionRequest(
        execution_id=f"image-{row.pk}",
        allocation_id="",
        deployment_id="",
        attempt=1,
        node_did=node.identity.did,
        owner_did=row.owner.did if row.owner else "",
        type=AllocationType.TASK,
        workload=Workload(image=row.wanted, pull_policy="always", registry_login=_find_login(row)),
        cpu_centicores=0,
        ram_bytes=0,
        disk_bytes=0,
        work_dir=settings.DMS_HOME.path("work"),
        too_large=functools.partial(describe_image_space_problem, node, row.owner_id),
        progress=report_progress,
        cancelled=lambda: not live,
    )
    try:
        run_reclaiming_disk(node, functools.partial(inventory.pull, request))
        _record(node, inventory)
        finish_image_pull(row)
    except ExecutorError as error:
        finish_image_pull(row, "" if error.cause is Cause.STOPPED else error.detail)


def run_reclaiming_disk[Result](node: Node, work: Callable[[], Result]) -> Result:
    """Do work that may pull an image. While the disk is too full, delete unused caches, then images, and try again.

    If nothing is left to delete, the ExecutorError says what holds the disk. New images are listed and count at once.
    """
    try:
        return _retry_on_full_disk(node, work)
    finally:
        if (inventory := find_image_inventory(node)) is not None and inventory.has_new_images:
            with suppress(ExecutorError, OSError):  # the next turn finds them
                _record(node, inventory)


def _retry_on_full_disk[Result](node: Node, work: Callable[[], Result]) -> Result:
    steps = list(RECLAIM_STEPS_BYTES)
    for _ in range(RECLAIM_TRIES):
        try:
            return work()
        except ExecutorError as error:
            if FULL not in error.detail.lower():
                raise
            if not (steps and (maintain_caches(node, steps[0]) or maintain_images(node, steps.pop(0)))):
                detail = f"{error.detail}; {describe_disk_usage(node)}"
                raise error.with_detail(detail) from error
    return work()


def describe_image_space_problem(node: Node, owner_id: int | None, min_bytes: int) -> str:
    """Return why an image of at least so many bytes has no room on the node, or in its owner's part; else "".

    The room of unused images counts as free.
    """
    try:
        require_image_capacity(node, owner_id, min_bytes)
    except Refusal as refusal:
        return refusal.detail_with_hint
    free = find_free_capacity(node, {})
    if free is None or min_bytes <= free[0].free.disk_bytes:
        return ""
    free_text = format_byte_size(free[0].free.disk_bytes)
    return (
        f"it has more than {format_byte_size(min_bytes)}, "
        f"and the machine has {free_text} left of what it offers; {describe_disk_usage(node)}"
    )


def describe_disk_usage(node: Node) -> str:
    """Return a sentence about what holds the disk, with the commands that show it."""
    view = ledger(node)
    parts = [("images", view.images), ("volumes", view.volumes), ("running workloads", view.allocated)]
    parts += [("kept containers", view.kept_containers), ("guests' results", view.guest_results)]
    summary = ", ".join(
        f"{name} hold {format_byte_size(part.disk_bytes)}" for name, part in parts if part.disk_bytes
    )
    return (
        f"{summary or 'other programs hold the disk'}: see {DMS} machines image list and {DMS} volumes list"
    )
