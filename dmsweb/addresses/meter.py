"""Counts the requests and WebSockets that pass to services, in memory until a task stores the counts."""

import asyncio
import logging
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from itertools import count
from typing import Final

from django.db import DatabaseError
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import SLEEPING, WAKING
from deployments.addresses.traffic import (
    INTERVAL_S,
    RequestStats,
    TrafficKey,
    mark_instances_busy,
    record_deployment_uses,
    record_service_load,
    record_traffic,
)
from dmsweb.addresses.http import LEAVING, Message, Receive, Scope, Send, get_request_target
from dmsweb.addresses.rules.use import PollDetector, RequestCause, classify_request_cause, is_from_page
from workers.addresses.replicas import list_busy_instances
from workers.addresses.threads import run_in_connection_thread

logger = logging.getLogger(__name__)
# The sums reach the database after so many intervals.
STORED_AFTER: Final = 5

_requests = PollDetector(50_000)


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


class MeteredRequest:
    """The two directions of a request, which note its use and its answer."""

    def __init__(self, caller: TrafficKey, scope: Scope, receive: Receive, send: Send) -> None:
        self._caller, self._scope, self._receive, self._send = caller, scope, receive, send
        method, headers = scope.get("method", "GET"), scope["headers"]
        self._from_page = not caller.token_key and is_from_page(headers)
        length = dict(headers).get(b"content-length", b"")
        repeated = self._from_page and _requests.detect_poll_request(
            caller, method, get_request_target(scope), length, time.monotonic()
        )
        self.sender = classify_request_cause(
            method, scope["path"], headers, from_page=self._from_page, repeated=repeated
        )
        self._messages = PollDetector(256)
        self._status = 0
        self._responded_at: float | None = None
        self._disconnected = False

    @contextmanager
    def track(self) -> Iterator[None]:
        """Count the request, which the block passes on. The time of a WebSocket is that of its handshake."""
        caller, started_at, counts = self._caller, time.monotonic(), True
        if self.sender is not RequestCause.POLL:
            METER.use(caller.deployment_id)
        is_use = self.sender.wakes and self._scope["type"] == "http"
        try:
            with METER.track_in_flight(caller.deployment_id, caller.service, is_use=is_use):
                yield
        except Refusal as refusal:
            counts = self.sender is RequestCause.PROGRAM or refusal.code not in (SLEEPING, WAKING)
            raise
        finally:
            if counts:
                status = self._status if self._responded_at or self._disconnected else HTTPStatus.BAD_GATEWAY
                METER.record_response(caller, status, (self._responded_at or time.monotonic()) - started_at)

    async def receive(self) -> Message:
        """Return the visitor's next message."""
        message = await self._receive()
        if message["type"] == "websocket.receive":
            content = message.get("bytes") or message.get("text") or ""
            if not (self._from_page and self._messages.detect_poll_message(content, time.monotonic())):
                METER.use(self._caller.deployment_id)
        self._disconnected |= message["type"] in LEAVING
        return message

    async def send(self, message: Message) -> None:
        """Send a message to the visitor. What a service tells a tab is no use: nobody may look at it."""
        if "status" in message:
            self._status = message["status"]
        elif message["type"] == "websocket.send":
            if not self._from_page:
                METER.use(self._caller.deployment_id)
        elif not message.get("more_body"):
            self._responded_at = self._responded_at or time.monotonic()
        await self._send(message)
