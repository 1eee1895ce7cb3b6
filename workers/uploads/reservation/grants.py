"""Grants disk space to one upload, step by step, against fresh measurements and the reservations of all others."""

import time
import uuid
from collections.abc import Collection
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.volumes.disk_limits import DiskLimit
from node.machines.rules.quantities import format_byte_size
from workers.browse.space import SpaceGrant, SpaceRequest
from workers.uploads.reservation.store import (
    Reservation,
    edit_reservations,
    list_measured_reservations,
    load_reservations,
)
from workers.uploads.reservation.targets import UploadTarget
from workers.volumes.services import PAUSE_FACTOR

# A grant has some bytes beyond those asked for, so that not every write needs a measurement.
SPARE_MIN_BYTES: Final = 1 << 20
SPARE_MAX_BYTES: Final = 1 << 30
# For a write that begins just before its grant expires.
GRACE_S: Final = 1.0
RETRY_S: Final = 0.5
# Another upload may be deciding with an older measurement, so a measured reservation stays for a while.
KEEP_S: Final = 60.0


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
