"""Connects a visitor to a copy of a service that is ready, also while its instances are being replaced.

A connection that could not be made has carried nothing, so another copy may get it. If none answers during an update,
the visitor waits for the new instance. They also wake a deployment that sleeps, and wait for it. The first
replica that is ready then gets only its share of those who have waited.
"""

import asyncio
import hashlib
import math
import secrets
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.addresses.routes import RouteReplica, ServiceRoute, resolve_service_route
from deployments.addresses.rules import SLEEPING, WAKING
from deployments.sleep.selectors import describe_wake_progress
from deployments.sleep.services import wake_sleeping_deployment
from deployments.worker_interfaces import WORKER_INTERFACES, OpenFailedError
from workers.addresses.source import Connected, Factory
from workers.addresses.threads import run_in_connection_thread

WaitForDisconnect = Callable[[], Awaitable[None]]
UPDATING: Final = "being_updated"
RETRY_S: Final = 0.1
QUEUED_RETRY_S: Final = 1.0
# A copy that did not answer is asked last for so long, until the site knows what has become of it.
AVOIDED_S: Final = 5.0
# Held requests try a replica whose port was still closed again after this time.
CLOSED_RETRY_S: Final = 0.5
PORTS_MAX: Final = 10_000


@dataclass(slots=True, eq=False)
class ServicePort:
    """A port of a service, as this process knows it. All of its visitors share that knowledge."""

    deployment: str
    name: str
    number: int
    answered_at: float = 0.0
    failed_at: dict[str, float] = field(default_factory=dict)
    in_flight: Counter[str] = field(default_factory=Counter)
    waiting: int = 0
    # The visitors who wait for a new instance try it one at a time.
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    # After a wake, they queue here for a replica that has less than its share.
    backlog: asyncio.Lock = field(default_factory=asyncio.Lock)
    request_ended: asyncio.Event = field(default_factory=asyncio.Event)
    latest: ServiceRoute = ServiceRoute()
    _read_at: float = float("-inf")
    _reading: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def load_route(self, *, age_s: float = 0.0) -> ServiceRoute:
        """Return the route as it was at most so long ago. One reading serves all who wait for it."""
        since = time.monotonic() - age_s
        if self._read_at < since:
            async with self._reading:
                if self._read_at < since:
                    started_at = time.monotonic()
                    self.latest = await run_in_connection_thread(
                        lambda: resolve_service_route(self.deployment, self.name)
                    )
                    self._read_at = started_at
                    self.failed_at = {
                        key: at for key, at in self.failed_at.items() if started_at - at < AVOIDED_S
                    }
        return self.latest

    def find_replicas_below_share(self) -> list[RouteReplica]:
        """Return the replicas that have less than an equal share of the open and the waiting requests."""
        route, retry_before = self.latest, time.monotonic() - CLOSED_RETRY_S
        requests = self.waiting + sum(self.in_flight[replica.key] for replica in route.copies)
        share = max(route.target_requests, math.ceil(requests / route.expected))
        return [
            replica
            for replica in route.copies
            if self.in_flight[replica.key] < share and self.failed_at.get(replica.key, 0.0) < retry_before
        ]


_ports: dict[tuple[str, str, int], ServicePort] = {}


def get_service_port(deployment: str, name: str, number: int) -> ServicePort:
    """Return a port of the service, or of the single copy, with this name."""
    key = (deployment, name, number)
    if key not in _ports:
        if len(_ports) >= PORTS_MAX:
            del _ports[next(iter(_ports))]
        _ports[key] = ServicePort(*key)
    return _ports[key]


def list_busy_instances() -> set[str]:
    """Return the instances to which this process has open requests."""
    return {key for port in _ports.values() for key in port.in_flight}


class ReplicaConnector:
    """The way of one request or connection to a copy.

    It leads to the copy named `preferred` while that is ready. Otherwise the same `visit` always gets the same other
    one, and a stranger gets the one with the fewest ways. A way counts until it is closed.

    `waker` names who comes, for the timeline; without one, the way wakes nothing. It waits `wake_s` for a wake.
    """

    def __init__(
        self,
        port: ServicePort,
        *,
        preferred: str = "",
        visit: str = "",
        waker: str = "",
        wake_s: float | None = None,
    ) -> None:
        self.port, self.preferred, self._visit, self._waker = port, preferred, visit, waker
        self._wake_s = NUMBERS.visit_wake_s if wake_s is None else wake_s
        self._hash_seed = visit or secrets.token_hex(4)
        self._counted = ""
        self.route = ServiceRoute()
        self.replica: RouteReplica | None = None
        self._tried: set[str] = set()
        self._error: OpenFailedError | None = None
        self._repeated = False
        self._started_at = time.monotonic()

    async def open[T](
        self, connect: Callable[[RouteReplica], Awaitable[T]], disconnected: WaitForDisconnect | None = None
    ) -> T:
        """Return what `connect` makes of the first copy that answers. Raise OpenFailedError or Refusal if none does.

        `disconnected` returns when the visitor has gone, who then is held no longer.
        """
        # Newcomers queue behind the held requests, which would otherwise never find a replica below its share.
        queues = self.port.backlog.locked() and self.port.waiting < NUMBERS.visit_held_max
        if (
            queues
            and self.replica is None
            and (connection := await self._spread(connect, disconnected)) is not None
        ):
            return connection
        age_s = NUMBERS.visit_route_s
        while (connection := await self._try_replicas(connect, age_s)) is None:
            failed_at = time.monotonic()
            if age_s:  # the route may be outdated
                age_s = 0.0
                continue
            if not self.route.changing:
                raise self._error or self.route.build_refusal()
            waking = self.route.waking
            if (connection := await self._hold(connect, failed_at, disconnected)) is not None:
                break
            if waking and (connection := await self._spread(connect, disconnected)) is not None:
                break
        return connection

    def close(self) -> None:
        """Stop counting for its copy."""
        if self._counted:
            self.port.in_flight -= Counter([self._counted])
            self._counted = ""
            self.port.request_ended.set()

    async def _hold[T](
        self,
        connect: Callable[[RouteReplica], Awaitable[T]],
        since: float,
        disconnected: WaitForDisconnect | None,
    ) -> T | None:
        """Wait as `_retry_until_ready` does. Raise OpenFailedError when the time for that is over, or too many wait."""
        port, route = self.port, self.route
        if route.asleep and not self._waker:
            raise OpenFailedError(SLEEPING, f"{port.name} sleeps, and opening it wakes it")
        wait_s = self._wake_s if route.waking else NUMBERS.visit_wait_s + route.drain_s
        left_s = self._started_at + wait_s - time.monotonic()
        if left_s > 0 and not (route.waking and port.waiting >= NUMBERS.visit_held_max):
            port.waiting += 1
            try:
                with suppress(TimeoutError):
                    async with _limit_wait(left_s, disconnected), port.turn:
                        return await self._retry_until_ready(connect, since)
            finally:
                port.waiting -= 1
        if route.waking:
            raise OpenFailedError(
                WAKING, await run_in_connection_thread(lambda: describe_wake_progress(port.deployment))
            )
        raise OpenFailedError(UPDATING, f"{port.name} is being updated, and does not answer yet")

    async def _spread[T](
        self, connect: Callable[[RouteReplica], Awaitable[T]], disconnected: WaitForDisconnect | None
    ) -> T | None:
        """Connect to a replica that has less than its share. Return None if any replica will have to do."""
        if self._visit or self.preferred:
            return None  # a session stays with its replica
        try:
            async with _limit_wait(None, disconnected):
                while replica := await self._wait_for_share():
                    if (connection := await self._connect(connect, replica)) is not None:
                        return connection
        except TimeoutError:
            raise OpenFailedError(WAKING, f"the client left while {self.port.name} was waking") from None
        finally:
            self._tried.clear()
        return None

    async def _wait_for_share(self) -> RouteReplica | None:
        """Return a replica below its share; None if the time is over, or if waiting would bring no other replica."""
        port, left_s = self.port, self._started_at + self._wake_s - time.monotonic()
        if left_s <= 0:
            return None
        port.waiting += 1
        try:
            async with asyncio.timeout(left_s), port.backlog:
                while True:
                    self.route = await port.load_route(age_s=RETRY_S)
                    answering = sum(replica.key not in port.failed_at for replica in self.route.copies)
                    if not answering or self.route.expected <= 1:
                        return None
                    if replicas := port.find_replicas_below_share():
                        return min(replicas, key=self._rank)
                    port.request_ended.clear()
                    with suppress(TimeoutError):
                        async with asyncio.timeout(RETRY_S):
                            await port.request_ended.wait()
        except TimeoutError:
            return None
        finally:
            port.waiting -= 1

    async def should_retry(self) -> bool:
        """Note that the copy took a request and gave no answer. Say whether one that is safe to repeat should be.

        Only one more copy that works gets it: the request may be what ends them.
        """
        assert self.replica is not None
        self._tried.add(self.replica.key)
        route = await self.port.load_route()
        if any(replica == self.replica and (replica.ready or not route.changing) for replica in route.copies):
            if self._repeated:
                return False
            self._repeated = True
        return route.changing or any(replica.key not in self._tried for replica in route.copies)

    async def _retry_until_ready[T](
        self, connect: Callable[[RouteReplica], Awaitable[T]], since: float
    ) -> T | None:
        """Try until a copy answers. Return None if one has answered somebody else, or if the change is over."""
        self._tried.clear()
        self._error = None
        while self.port.answered_at < since and (await self.port.load_route(age_s=RETRY_S)).changing:
            if self.port.latest.asleep and self._waker:
                await run_in_connection_thread(
                    lambda: wake_sleeping_deployment(self.port.deployment, self._waker)
                )
            await asyncio.sleep(QUEUED_RETRY_S if self.port.latest.queued else RETRY_S)
            if (connection := await self._try_replicas(connect, RETRY_S)) is not None:
                return connection
            self._tried.clear()
            self._error = None
        return None

    async def _try_replicas[T](
        self, connect: Callable[[RouteReplica], Awaitable[T]], age_s: float
    ) -> T | None:
        """Try the copies that have not been tried, in the visitor's order."""
        self.route = await self.port.load_route(age_s=age_s)
        for replica in sorted(self.route.copies, key=self._rank):
            if (
                replica.key not in self._tried
                and (connection := await self._connect(connect, replica)) is not None
            ):
                return connection
        return None

    async def _connect[T](
        self, connect: Callable[[RouteReplica], Awaitable[T]], replica: RouteReplica
    ) -> T | None:
        """Try one copy, and note the outcome."""
        # It counts before it is connected, or requests that come at once would all choose the same copy.
        self.close()
        self._counted = replica.key
        self.port.in_flight[replica.key] += 1
        try:
            connection = await connect(replica)
        except OpenFailedError as error:
            self.close()
            self._tried.add(replica.key)
            self._error, self.port.failed_at[replica.key] = error, time.monotonic()
            return None
        self.replica, self.port.answered_at = replica, time.monotonic()
        self.port.failed_at.pop(replica.key, None)
        return connection

    def _rank(self, replica: RouteReplica) -> tuple[bool, bool, int, bytes]:
        drawn = hashlib.blake2s(f"{self._hash_seed} {replica.name}".encode()).digest()
        load = 0 if self._visit else self.port.in_flight[replica.key]
        return replica.key in self.port.failed_at, replica.name != self.preferred, load, drawn


async def connect_to_instance(instance: str, port: int, factory: Factory, host: str = "") -> Connected:
    """Connect a protocol to a port of one instance, or from it to `host`, or raise OpenFailedError."""
    if WORKER_INTERFACES.connections is None:
        raise OpenFailedError("open_unavailable", "this process cannot connect to services")
    return await WORKER_INTERFACES.connections.open(instance, port, factory, host)


@asynccontextmanager
async def _limit_wait(seconds: float | None, disconnected: WaitForDisconnect | None) -> AsyncIterator[None]:
    """Raise TimeoutError after some seconds, or as soon as `disconnected` returns."""

    async def watch() -> None:
        if disconnected is not None:
            await disconnected()
            if not timeout.expired():
                timeout.reschedule(0)

    async with asyncio.timeout(seconds) as timeout:
        watching = asyncio.ensure_future(watch())
        try:
            yield
        finally:
            watching.cancel()
