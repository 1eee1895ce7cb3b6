"""Measures and deletes the volumes on this machine, and charges their growth to the allocations that write to them.

A volume that is mounted for writing is measured every few seconds, and the others from time to time. Measuring a large
volume takes long. It therefore runs in a separate thread, and pauses long enough to use only a small part of a core.
"""

import functools
import logging
import math
import os
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

from django.conf import settings
from django.db.models import Q
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.full_disk import measure_free_bytes
from deployments.formats.bundle import MANAGED_VOLUMES
from deployments.models import Allocation
from deployments.rules import states
from deployments.volumes.unnamed import VolumeBusyError
from node.guests.agreement_selectors import is_former_guest
from node.machines.rules.quantities import format_mebibytes
from node.models import Node, Volume
from node.volumes.person_keys import extract_owner_folder, split_person_key
from node.volumes.rules import JOB_CACHE_VOLUME
from node.volumes.services import (
    DELETED_PREFIX,
    delete_volume_row,
    list_volumes_to_measure,
    mark_volume_missing,
    mark_volume_present,
    record_volume_mount,
    record_volume_size,
    rename_pending_volume_folders,
    settle_volume_charges,
    start_volume_charge,
    sync_volume_rows,
)
from node.wake import format_node_queue
from workers.executors.base import ExecutorError
from workers.executors.order import Mount
from workers.executors.registry import get_executors
from workers.runtime.pool import send_once
from workers.uploads.removal import remove_folder
from workers.uploads.reservation.store import find_unmeasured_volumes
from workers.volumes.folders import (
    get_volume_folder,
    measure_folder_bytes,
    scan_volume_folders,
    set_volume_folder_aside,
)
lazy from workers.docker import folders as docker_folders

logger = logging.getLogger(__name__)
MEASURE = "workers.tasks.volumes.measure"
REMOVE = "workers.tasks.volumes.remove"
# The pause after a measurement is this many times as long as the measurement.
PAUSE_FACTOR = 20.0
LARGE_CACHE_WALK_S = 0.05


class VolumeMeter:
    """Measures volumes. It remembers when each is due again, and how much each execution had written."""

    def __init__(self) -> None:
        self._due: dict[int, float] = {}
        self._slow: set[int] = set()
        self._written: dict[str, int] = {}
        self._free_bytes_at_walk: dict[int, int] = {}  # for large caches
        self._initialized = False

    def sweep(self, node: Node) -> None:
        """Find new volumes, measure those that are due, and delete those that somebody has deleted."""
        if not self._initialized:
            self._reset_measurements(node)
        root = settings.DMS_HOME.root
        folders = scan_volume_folders(root)
        if not folders and not Volume.objects.filter(node=node).exists():
            return
        set_deleted_volumes_aside(node)
        scanned_at = timezone.now()
        sync_volume_rows(node, scan_volume_folders(root), scanned_at)
        for row in Volume.objects.filter(node=node, delete_wanted=True):
            send_once(REMOVE, row.pk, queue=format_node_queue(node.pk))
        _settle_ended(node)
        now = timezone.now()
        idle, busy = (timedelta(seconds=pause) for pause in (NUMBERS.volume_idle_s, NUMBERS.disk_check_s / 2))
        for row in list_volumes_to_measure(node, busy_before=now - busy, idle_before=now - idle):
            if not self._is_due(row):
                continue
            if row.pk in self._slow or not self.measure(row, within_s=NUMBERS.volume_walk_s):
                send_once(MEASURE, row.pk, queue=format_node_queue(node.pk))

    def _is_due(self, row: Volume) -> bool:
        """Say whether the pause after a volume's last measurement is over.

        Jobs only read a large cache for days, but may fill it at any time. So its pause is long, and ends when the free
        space of the disk changes.
        """
        if self._due.get(row.pk, 0.0) <= time.monotonic():
            return True
        if (free_bytes_at_walk := self._free_bytes_at_walk.get(row.pk)) is None:
            return False
        has_drifted = abs(_measure_free_home_bytes() - free_bytes_at_walk) >= NUMBERS.job_cache_drift_bytes
        return has_drifted or row.measured_at is None

    def measure(self, row: Volume, within_s: float = float("inf")) -> bool:
        """Measure a volume and store the result; False when that takes longer than `within_s`."""
        folder, now = get_volume_folder(settings.DMS_HOME.root, row.folder, row.name), timezone.now()
        started_at, free_bytes = time.monotonic(), _measure_free_home_bytes()
        try:
            used = measure_folder_bytes(folder, within_s=within_s, strict=True)
        except TimeoutError, PermissionError:
            if math.isfinite(within_s):
                self._slow.add(row.pk)
                return False
            used = _measure_as_root(folder)
        took = time.monotonic() - started_at
        if took < NUMBERS.volume_walk_s:
            self._slow.discard(row.pk)
        self._due[row.pk] = time.monotonic() + took * PAUSE_FACTOR
        if row.is_job_cache and took > LARGE_CACHE_WALK_S:
            self._due[row.pk] = time.monotonic() + NUMBERS.volume_idle_s
            self._free_bytes_at_walk[row.pk] = free_bytes
        record_volume_size(row.pk, used, now, written=self._read_write_deltas(row))
        return True

    def set_deleted_aside(self, allocation: Allocation) -> None:
        """Rename deleted volumes of the allocation's owner, so that it can create new ones with their names."""
        set_deleted_volumes_aside(allocation.node, allocation.owner)

    def start_charging(self, allocation: Allocation, mounts: Iterable[Mount]) -> None:
        """Store which volumes an allocation mounts, and charge their growth to it from now on."""
        now = timezone.now()
        for mount in _filter_managed_mounts(allocation, mounts):
            row = record_volume_mount(
                allocation.node,
                owner=allocation.owner,
                allocation_id=allocation.pk,
                folder=mount.source.parent.name,
                name=mount.source.name,
                now=now,
            )
            if row.incoming_at:  # the copying has begun since `describe_volume_copy_wait`
                raise VolumeBusyError(f"the volume {split_person_key(row.name)[0]} is copied")
            if not mount.read_only:
                if not row.charges and row.pk in find_unmeasured_volumes():
                    # The bytes that an upload has written so far are not the allocation's growth.
                    Volume.objects.filter(pk=row.pk).update(measured_at=None)
                    row.measured_at = None
                if (row.measured_at is None or mount.new) and row.pk not in self._slow:
                    self.measure(row, within_s=NUMBERS.volume_walk_s)
                start_volume_charge(row.pk, allocation.pk)
            if row.copy_key:
                self.set_deleted_aside(allocation)  # a copy may have just replaced it

    def measure_final_usage(self, allocation: Allocation) -> None:
        """Measure what an allocation has written before its resources become free. A slow measurement follows later."""
        for row in list_charged_volumes(allocation) if allocation.parsed_spec.volumes else ():
            if row.pk in self._slow or not self.measure(row, within_s=NUMBERS.volume_walk_s):
                # The next allocation that mounts the volume must not be charged for this growth.
                Volume.objects.filter(pk=row.pk).update(measured_at=None)
                self._due.pop(row.pk, None)
        self._written.pop(allocation.execution_id, None)
        # Its uploads and datasets have grown without a charge, and would be measured only minutes later.
        managed = Volume.objects.filter(
            node=allocation.node_id,
            owner=allocation.owner_id,
            name__in=MANAGED_VOLUMES,
            measured_at__isnull=False,
        ).exclude(name=JOB_CACHE_VOLUME)
        if managed.exists():  # instances that stop together would otherwise all wait for the right to write
            managed.update(measured_at=None)

    def _reset_measurements(self, node: Node) -> None:
        """Charge no allocation for changes that happened while no worker ran."""
        Volume.objects.filter(node=node, charges={}).update(measured_at=None)
        self._initialized = True

    def _read_write_deltas(self, row: Volume) -> dict[str, int | None]:
        """Return how much each allocation has written to disks since the last call, if several write to the volume."""
        if len(row.charges) < 2 or row.is_job_cache:
            return {}
        running = Allocation.objects.filter(pk__in=list(row.charges), status=Allocation.Status.RUNNING)
        deltas: dict[str, int | None] = {}
        for name, executor in get_executors(row.node.identity.did).items():
            keys = dict(running.filter(executor=name).values_list("execution_id", "pk"))
            try:
                stats_by_execution = executor.read_stats(keys) if keys else {}
            except ExecutorError:
                continue  # without these figures, the allocations share the growth
            for key, stats in stats_by_execution.items():
                if stats.written_bytes is not None:
                    deltas[keys[key]] = max(0, stats.written_bytes - self._written.get(key, 0))
                    self._written[key] = stats.written_bytes
        return deltas


VOLUME_METER = VolumeMeter()


def set_deleted_volumes_aside(node: Node, owner: Identity | None = None) -> None:
    """Rename the folders of deleted volumes, so that new ones can have their names."""
    rename_pending_volume_folders(
        node, functools.partial(set_volume_folder_aside, settings.DMS_HOME.root), owner
    )


def may_use_volumes(allocation: Allocation) -> bool:
    """Say whether an allocation names volumes, or a deployment of its name has left unnamed ones on its node."""
    left = Volume.objects.filter(
        node=allocation.node_id, owner=allocation.owner_id, deployment_name=allocation.deployment.name
    )
    return bool(allocation.parsed_spec.volumes) or left.exists()


def find_missing_volume(allocation: Allocation) -> str:
    """Return the name of a volume for which an allocation has to wait, because its folder is gone; or an empty text."""
    for row, name in _list_needed_volumes(allocation, incoming=False):
        if not os.path.lexists(get_volume_folder(settings.DMS_HOME.root, row.folder, row.name)):
            mark_volume_missing(row, timezone.now())
            return name
        mark_volume_present(row)
    return ""


def describe_volume_copy_wait(allocation: Allocation) -> str:
    """Return for which half-made copy the start of an allocation has to wait; empty if there is none."""
    sizes = {name: row.used_bytes for row, name in _list_needed_volumes(allocation, incoming=True)}
    if not sizes:
        return ""
    name = min(sizes)
    arrived = f" ({format_mebibytes(sizes[name])} so far)" if sizes[name] else ""
    return f"the volume {name} is copied{arrived}"


def _list_needed_volumes(allocation: Allocation, *, incoming: bool) -> Iterator[tuple[Volume, str]]:
    """Yield the volumes or the half-made copies that an allocation would mount, with the names that people know."""
    names = [volume.src for volume in allocation.parsed_spec.volumes]
    unnamed = Q(deployment_name=allocation.deployment.name, allocation_name=allocation.name)
    rows = Volume.objects.filter(node=allocation.node_id, owner=allocation.owner_id, delete_wanted=False)
    for row in rows.filter(Q(name__in=names) | unnamed, incoming_at__isnull=not incoming):
        name, key = split_person_key(row.name) if allocation.deployment.site else (row.name, "")
        if not row.deployment_name or row.name in names or key == allocation.deployment.person:
            yield row, name


def purge_deleted_volume(row: Volume) -> None:
    """Delete the folder of a volume that was set aside, then its row."""
    if not row.name.startswith(DELETED_PREFIX):
        return  # the next turn sets it aside; it may be a whole copy that has yet to take the place of a volume
    folder = get_volume_folder(settings.DMS_HOME.root, row.folder, row.name)
    error = remove_folder(folder)
    if error and os.geteuid():
        error = _remove_as_root(folder)
    if error:
        logger.warning("deleting volume %s: %s; the next turn tries again", row.name, error)
        return
    if row.owner and is_former_guest(row.owner):
        # A person whose volumes were deleted during the agreement has left an empty folder, too.
        for keeper_folder in folder.parents[1].glob(f"{extract_owner_folder(folder.parent.name)}*"):
            with suppress(OSError):  # it has further volumes
                keeper_folder.rmdir()
    delete_volume_row(row)


def _measure_free_home_bytes() -> int:
    return measure_free_bytes(settings.DMS_HOME.root) or 0


def _remove_as_root(folder: Path) -> str:
    """Delete a folder that contains files closed to the site's user. Return the error if something is left."""
    try:
        docker_folders.remove_folder_as_root(folder)
    except ExecutorError as error:
        return error.detail
    return remove_folder(folder)


def _measure_as_root(folder: Path) -> int:
    """Return the size of a folder that contains files closed to the site's user."""
    try:
        return docker_folders.measure_folder_as_root(folder)
    except ExecutorError as error:
        logger.warning("measuring %s: %s; only readable files count", folder, error.detail)
        return measure_folder_bytes(folder)


def _filter_managed_mounts(allocation: Allocation, mounts: Iterable[Mount]) -> list[Mount]:
    below = settings.DMS_HOME.root / "work" / "volumes"
    return [mount for mount in mounts if mount.source.parent.parent == below]


def list_charged_volumes(allocation: Allocation) -> list[Volume]:
    """Return the volumes whose growth counts against the allocation's disk limit."""
    busy = Volume.objects.select_related("node__identity").filter(node=allocation.node).exclude(charges={})
    return [row for row in busy if allocation.pk in row.charges and not row.is_job_cache]


def _settle_ended(node: Node) -> None:
    """End the charges of allocations that have ended, in case the worker died before it could do so."""
    names = {name for row in Volume.objects.filter(node=node).exclude(charges={}) for name in row.charges}
    if names:
        alive = Allocation.objects.filter(pk__in=names).exclude(status__in=states.ALLOCATION_TERMINAL)
        if ended := names - set(alive.values_list("pk", flat=True)):
            settle_volume_charges(ended, [node.pk])
