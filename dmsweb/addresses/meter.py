"""Counts what passes through this process to services. A request only changes memory, and a task stores that."""

import asyncio
import logging
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Final

from django.db import DatabaseError
from django.utils import timezone

from deployments.addresses.traffic import (
    INTERVAL_S,
    RequestStats,
    TrafficKey,
    mark_instances_busy,
    record_deployment_uses,
    record_service_load,
    record_traffic,
)
from workers.addresses.replicas import list_busy_instances
from workers.addresses.threads import run_in_connection_thread

logger = logging.getLogger(__name__)
# The sums reach the database after so many intervals.
STORED_AFTER: Final = 5


@dataclass(slots=True)
class InFlightRequests:
    """The requests of a service that are under way, and the seconds that all have spent so since the last reading."""

    number: int = 0
    seconds: float = 0.0
    changed_at: float = field(default_factory=time.monotonic)

    def change(self, by: int) -> None:
        """Count the time up to now, and then so many requests more."""
        now = time.monotonic()
        self.seconds += self.number * (now - self.changed_at)
        self.number, self.changed_at = self.number + by, now


class TrafficMeter:
    """The figures that this process has not stored yet. Only the event loop may use it."""

    def __init__(self) -> None:
        self._used: set[str] = set()
        self._in_use = Counter[str]()
        self._flights = defaultdict[tuple[str, str], InFlightRequests](InFlightRequests)
        self._sums = defaultdict[TrafficKey, RequestStats](RequestStats)
        self._storing: asyncio.Task[None] | None = None

    def use(self, deployment_id: str) -> None:
        """Note a use. The first one of an interval is told at once, because the deployment may be about to sleep."""
        if deployment_id not in self._used:
            self._used.add(deployment_id)
            asyncio.get_running_loop().run_in_executor(
                None, record_deployment_uses, [deployment_id], timezone.now()
            )
            self._keep_storing()

    @contextmanager
    def track_in_flight(self, deployment_id: str, service: str, *, is_use: bool) -> Iterator[None]:
        """Count a request as load for the time of the block. With `is_use`, it keeps the deployment awake so long."""
        self._flights[deployment_id, service].change(1)
        self._in_use[deployment_id] += is_use
        self._keep_storing()
        try:
            yield
        finally:
            self._flights[deployment_id, service].change(-1)
            self._in_use[deployment_id] -= is_use

    def record_response(self, caller: TrafficKey, status: int, seconds: float) -> None:
        """Count the answer to a request."""
        self._sums[caller].add(RequestStats(1, 400 <= status < 500, status >= 500, seconds, seconds))
        self._keep_storing()

    def _keep_storing(self) -> None:
        if self._storing is None or self._storing.done():
            self._storing = asyncio.create_task(self._store())

    async def _store(self) -> None:
        """Store the figures at the beginning of each interval, until there are none."""
        read_at = time.monotonic()
        for turn in count(1):
            await asyncio.sleep(INTERVAL_S * 1.01 - time.time() % INTERVAL_S)
            seconds, read_at = max(time.monotonic() - read_at, INTERVAL_S), time.monotonic()
            try:
                await run_in_connection_thread(
                    self._take_reading(seconds, with_sums=turn % STORED_AFTER == 0)
                )
            except DatabaseError as error:
                logger.warning("the requests of some seconds are not counted: %s", error)
            if not (self._used or self._flights or self._sums):
                return

    def _take_reading(self, seconds: float, *, with_sums: bool) -> Callable[[], None]:
        """Take the figures of the last `seconds`, and return the work that stores them."""
        self._in_use = +self._in_use
        used, self._used = self._used | self._in_use.keys(), set()
        loads = {}
        for key, flights in list(self._flights.items()):
            flights.change(0)
            loads[key], flights.seconds = flights.seconds / seconds, 0.0
            if not flights.number:
                del self._flights[key]
        sums = {caller: self._sums.pop(caller) for caller in list(self._sums)} if with_sums else {}
        return partial(_write, used, list_busy_instances(), loads, sums)


def _write(
    used: set[str],
    busy: set[str],
    loads: Mapping[tuple[str, str], float],
    sums: Mapping[TrafficKey, RequestStats],
) -> None:
    now = timezone.now()
    record_deployment_uses(used, now)
    mark_instances_busy(busy)
    for (deployment_id, service), in_flight in loads.items():
        record_service_load(deployment_id, service, in_flight, now)
    record_traffic(sums, now)


METER = TrafficMeter()
