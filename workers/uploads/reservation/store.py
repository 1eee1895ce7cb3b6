"""The reservations of all uploads of the site, in its cache.

A reservation allows writing until a certain time. It counts until a measurement that began after that time has replaced
it. So nothing has to be renewed or cleaned up when an upload stalls or its process dies.
"""

import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final, NamedTuple

from django.core.cache import cache

from capabilities.limits.locks import hold_cache_lock
from node.models import Volume

KEY: Final = "upload-reservations"
CACHE_S: Final = 24 * 3_600


class Reservation(NamedTuple):
    """Bytes that count against the limits of `scopes`. Without a volume, they are on an allocation's own disk."""

    size: int
    until: float
    scopes: list[str]
    volume_id: int | None


def load_reservations() -> dict[str, Reservation]:
    """Return the reservations by their keys."""
    return {key: Reservation(*fields) for key, fields in (cache.get(KEY) or {}).items()}


@contextmanager
def edit_reservations() -> Iterator[dict[str, Reservation]]:
    """Yield the reservations under a lock, and store them afterwards. The block must be short."""
    with hold_cache_lock(KEY):
        reservations = load_reservations()
        yield reservations
        cache.set(KEY, reservations, CACHE_S)


def list_measured_reservations(reservations: Mapping[str, Reservation]) -> set[str]:
    """Return the keys of those whose bytes are part of any usage that is read from now on."""
    now = time.time()
    volume_ids = {reservation.volume_id for reservation in reservations.values() if reservation.volume_id}
    rows = Volume.objects.filter(pk__in=volume_ids).values_list("pk", "measured_at")
    measured_at: dict[int | None, float] = {
        key: moment.timestamp() if moment else 0.0 for key, moment in rows
    }
    return {
        key
        for key, reservation in reservations.items()
        if reservation.until < measured_at.get(reservation.volume_id, now)
    }


def find_unmeasured_volumes() -> set[int]:
    """Return the ids of the volumes to which uploads may have written since their last measurement."""
    reservations = load_reservations()
    measured = list_measured_reservations(reservations)
    return {
        reservation.volume_id
        for key, reservation in reservations.items()
        if reservation.volume_id and key not in measured
    }
