"""Grants disk space to an upload step by step, within the limits of its target and all other reservations."""

import errno
import json
import posixpath
import socket
import time
import uuid
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from django.conf import settings
from django.db.models import Q

from capabilities.config.numbers import NUMBERS
from capabilities.connections import close_database_connection
from capabilities.rules.full_disk import measure_free_bytes
from deployments.allocations.selectors import load_last_disk_use
from deployments.models import Allocation
from deployments.rules.states import ALLOCATION_TERMINAL
from deployments.volumes.disk_limits import DiskLimit, list_owner_limits
from deployments.worker_interfaces import ExecCommand, Terminal
from node.machines.rules.quantities import format_byte_size
from node.machines.services.ledger import ledger
from node.models import Node, Volume
from node.selectors import find_onboarded_resources
from node.volumes.services import sum_charges_by_allocation
from workers.browse.space import UNLIMITED, SpaceGrant, SpaceRequest
from workers.executors.base import ExecutorError
from workers.runner.disk_limits import compute_offered_disk, measure_disk
from workers.runtime.threads import run_in_thread
from workers.uploads.reservation.store import (
    Reservation,
    edit_reservations,
    find_unmeasured_volumes,
    list_measured_reservations,
    load_reservations,
)
from workers.volumes.folders import get_volume_folder
from workers.volumes.limits import compute_allocation_limits
from workers.volumes.services import PAUSE_FACTOR, VOLUME_METER, list_charged_volumes

# A grant has some bytes beyond those asked for, so that not every write needs a measurement.
SPARE_MIN_BYTES: Final = 1 << 20
SPARE_MAX_BYTES: Final = 1 << 30
# For a write that begins just before its grant expires.
GRACE_S: Final = 1.0
RETRY_S: Final = 0.5
# Another upload may be deciding with an older measurement, so a measured reservation stays for a while.
KEEP_S: Final = 60.0

DISK_LIMIT_HINT: Final = "delete files, or deploy it again with a larger resources.disk.size"
# Uploads leave a workload a hundredth of its limit, and at most so much. Else its next write would end it.
HEADROOM_MAX_BYTES: Final = 64 << 20
NO_LIMIT: Final = DiskLimit(UNLIMITED, "", "")


@dataclass(slots=True)
class UploadTarget:
    """A volume, the own disk of an allocation, or a volume that is reached through an allocation."""

    node: Node
    allocation_id: str = ""
    volume_id: int | None = None
    _slow_volumes: set[int] = field(default_factory=set, init=False)

    def list_mounts(self) -> dict[str, UploadTarget]:
        """Return the writable volumes of the allocation, by their paths in it."""
        if not self.allocation_id:
            return {}
        allocation = Allocation.objects.get(pk=self.allocation_id)
        mounts = {}
        for volume in list_charged_volumes(allocation):
            paths = [
                item.mount_destination
                for item in allocation.parsed_spec.volumes
                if item.folder == volume.name
            ]
            for path in filter(None, paths or [volume.destination]):
                mounts[posixpath.normpath(path)] = UploadTarget(self.node, self.allocation_id, volume.pk)
        return mounts

    def measure_volumes(self, *, thorough: bool = False) -> None:
        """Update the sizes on which the limits depend. Only a `thorough` measurement waits for large volumes."""
        volumes = {row.pk: row for writer in self._list_writers() for row in list_charged_volumes(writer)}
        if volume := self._load_volume():
            volumes[volume.pk] = volume
            if thorough:  # they share the quota
                volumes |= Volume.objects.filter(node=self.node, owner=volume.owner).in_bulk(
                    find_unmeasured_volumes()
                )
        for row in volumes.values():
            if len(row.charges) > 1:
                continue  # only the worker knows which of several allocations has written
            if thorough:
                VOLUME_METER.measure(row)
            elif row.incoming_at or row.pk in self._slow_volumes:
                continue  # a service that moves is down while its last pass waits
            elif not VOLUME_METER.measure(row, within_s=NUMBERS.volume_walk_s):
                self._slow_volumes.add(row.pk)

    def read_limits(self) -> list[DiskLimit]:
        """Return what each limit leaves. The growth of a volume counts against all who may write to it."""
        charges = sum_charges_by_allocation(self.node)
        usage = {writer: _read_usage(writer, charges.get(writer.pk, 0)) for writer in self._list_writers()}
        limits = [NO_LIMIT, *self._read_offer_limit(usage)]
        for writer, used in usage.items():
            left = max(0, _subtract_headroom(compute_allocation_limits(writer).disk_bytes) - used)
            reason = f"the disk limit of {writer.name} leaves space for {format_byte_size(left)}; {DISK_LIMIT_HINT}"
            limits.append(DiskLimit(left, reason, f"allocation:{writer.pk}"))
        if volume := self._load_volume():
            if not usage:
                limits += list_owner_limits(self.node, volume.owner)
            if (
                free := measure_free_bytes(
                    get_volume_folder(settings.DMS_HOME.root, volume.folder, volume.name)
                )
            ) is not None:
                left = max(0, free - NUMBERS.home_min_free_bytes)
                reason = f"the disk of {self.node.name} has space for {format_byte_size(left)}"
                limits.append(DiskLimit(left, reason, f"disk:{self.node.pk}"))
        return limits

    def _read_offer_limit(self, usage: Mapping[Allocation, int]) -> Iterator[DiskLimit]:
        """Yield what is left before `evict_for_disk_pressure` ends an allocation that uses more than it reserved."""
        if find_onboarded_resources(self.node) is None or (
            usage and not any(map(_may_exceed_reservation, usage))
        ):
            return
        running = self._list_running()
        if not any(map(_may_exceed_reservation, running)):
            return
        used = sum(usage[row] if row in usage else load_last_disk_use(row) for row in running)
        promised = min((writer.resources.disk_bytes - size for writer, size in usage.items()), default=0)
        left = max(0, promised, _subtract_headroom(compute_offered_disk(ledger(self.node))) - used)
        reason = f"the work on {self.node.name} leaves space for {format_byte_size(left)}"
        yield DiskLimit(left, reason, f"offer:{self.node.pk}")

    def _load_volume(self) -> Volume | None:
        return Volume.objects.filter(pk=self.volume_id).first() if self.volume_id else None

    def _list_running(self) -> list[Allocation]:
        return list(
            Allocation.objects.select_related("node").filter(node=self.node, status=Allocation.Status.RUNNING)
        )

    def _list_writers(self) -> list[Allocation]:
        writers = Q(pk=self.allocation_id)
        if volume := self._load_volume():
            writers |= Q(pk__in=list(volume.charges))
        return list(
            Allocation.objects.select_related("node__identity")
            .filter(writers)
            .exclude(status__in=ALLOCATION_TERMINAL)
        )


class UploadGrants:
    """The node's side of one upload."""

    def __init__(self, target: UploadTarget) -> None:
        self.mounts = target.list_mounts()
        self._target = target
        self._key = uuid.uuid4().hex

    def renew(self, request: SpaceRequest) -> SpaceGrant:
        """Settle the last grant, and return the next one. Its size is 0 if the needed bytes do not fit.

        Reservations overestimate: a part of them is measured already, or never written. So a refusal comes only after
        a thorough measurement, and after they have had the time to settle.
        """
        self.settle(request.used, keep=max(request.needed, request.expected))
        target = self.mounts.get(request.mount, self._target)
        deadline = time.monotonic() + NUMBERS.upload_wait_s
        grant, _ = self._try_grant(target, request, thorough=False)
        while not grant.size:
            grant, fits_alone = self._try_grant(target, request, thorough=True)
            if grant.size or not fits_alone or time.monotonic() >= deadline:
                break
            time.sleep(RETRY_S)
        return grant

    def settle(self, used: int | None = None, keep: int = 0) -> None:
        """End the current grant, of which `used` bytes were written; None if nobody knows.

        Up to `keep` bytes stay reserved, so that no other upload takes the space of a half-written file.
        """
        with edit_reservations() as reservations:
            if (current := reservations.pop(self._key, None)) is None:
                return
            written = current.size if used is None else used
            now = time.time()
            if written:
                reservations[self._key] = current._replace(size=written, until=min(now, current.until))
            self._key = uuid.uuid4().hex
            if kept := min(keep, current.size - written):
                reservations[self._key] = current._replace(size=kept, until=now + NUMBERS.disk_check_s)

    def _try_grant(
        self, target: UploadTarget, request: SpaceRequest, *, thorough: bool
    ) -> tuple[SpaceGrant, bool]:
        """Return a grant, and whether the request would fit without any reservations."""
        started_at = time.monotonic()
        target.measure_volumes(thorough=thorough)
        # In this order, bytes that are written meanwhile may count twice, but never go uncounted.
        earlier = load_reservations()
        measured = list_measured_reservations(earlier)
        limits = target.read_limits()
        valid_s = min(
            max(NUMBERS.upload_grant_s, (time.monotonic() - started_at) * PAUSE_FACTOR), NUMBERS.disk_check_s
        )
        with edit_reservations() as reservations:
            pending = [
                reservation
                for key, reservation in (earlier | reservations).items()
                if key not in measured and key != self._key
            ]
            tightest = min(_subtract_reserved(limit, pending) for limit in limits)
            kept = reservations.pop(self._key, None)
            self._key = uuid.uuid4().hex  # others may have taken the former one for measured
            if size := _choose_size(request, tightest.left, kept.size if kept else 0):
                scopes = [limit.scope for limit in limits]
                until = time.time() + valid_s + GRACE_S
                reservations[self._key] = Reservation(size, until, scopes, target.volume_id)
            for key in measured:
                if earlier[key].until < time.time() - KEEP_S:
                    reservations.pop(key, None)
        grant = SpaceGrant(size, tightest.left, valid_s if size else NUMBERS.upload_grant_s, tightest.reason)
        return grant, request.needed <= min(limits).left


def _subtract_reserved(limit: DiskLimit, pending: Collection[Reservation]) -> DiskLimit:
    reserved = min(
        limit.left, sum(reservation.size for reservation in pending if limit.scope in reservation.scopes)
    )
    if not reserved:
        return limit
    reason = f"uploads have reserved {format_byte_size(reserved)}, and without them {limit.reason}"
    return limit._replace(left=limit.left - reserved, reason=reason)


def _choose_size(request: SpaceRequest, free: int, kept: int) -> int:
    if request.needed > free:
        return 0
    # With the whole file reserved, one of two uploads succeeds where otherwise both would fail halfway.
    size = max(request.needed, request.expected if request.expected <= free else kept)
    # The spare part starts small and grows with the upload's speed, so that an idle session blocks nobody.
    rest = free - size
    spare = min(max(rest // 64, request.used * 8), rest // 4, SPARE_MAX_BYTES)
    return min(free, size + max(spare, SPARE_MIN_BYTES))


def start_upload(
    target: UploadTarget, command: ExecCommand, start: Callable[[ExecCommand], Terminal]
) -> Terminal:
    """Call `start` with a command whose program reserves space in the target before it writes."""
    target.measure_volumes()
    tightest = min(target.read_limits())
    command = replace(command, room=(tightest.left, tightest.reason))
    grants = UploadGrants(target)
    path = settings.DMS_HOME.get_socket_path(f"upload-{uuid.uuid4().hex[:12]}")
    with ExitStack() as cleanup:
        listener = cleanup.enter_context(socket.socket(socket.AF_UNIX))
        try:
            listener.bind(str(path))
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            # The session can still delete files.
            return start(replace(command, room=(0, f"the disk of {target.node.name} is full")))
        cleanup.callback(path.unlink, missing_ok=True)
        path.chmod(0o666)  # its folder is private, and the root of a helper container may be any user here
        listener.listen()
        listener.settimeout(NUMBERS.docker_timeout_s)
        terminal = start(replace(command, space_socket=str(path)))
        run_in_thread("upload-space", partial(_serve, listener, cleanup.pop_all(), grants))
    return terminal


def _serve(listener: socket.socket, cleanup: ExitStack, grants: UploadGrants) -> None:
    try:
        with cleanup:
            connection, _ = listener.accept()
    except TimeoutError:
        return  # the program was ended at once, or runs on another machine
    try:
        with connection, connection.makefile("rb") as lines, suppress(ConnectionError):
            connection.sendall(json.dumps(list(grants.mounts)).encode() + b"\n")
            for line in lines:
                request = SpaceRequest(*json.loads(line))
                if not request.needed:
                    grants.settle(request.used)
                    return
                connection.sendall(json.dumps(grants.renew(request)).encode() + b"\n")
                close_database_connection()
    finally:
        grants.settle()


def _may_exceed_reservation(allocation: Allocation) -> bool:
    return compute_allocation_limits(allocation).disk_bytes > allocation.resources.disk_bytes


def _subtract_headroom(limit: int) -> int:
    return limit - min(limit // 100, HEADROOM_MAX_BYTES)


def _read_usage(allocation: Allocation, in_volumes: int) -> int:
    if not allocation.execution_id:
        return in_volumes
    try:
        return measure_disk(allocation, in_volumes)
    except ExecutorError:  # a volume takes files also while the engine is down
        return max(in_volumes, load_last_disk_use(allocation))
