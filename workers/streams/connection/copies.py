"""Connects a visitor to a copy of a service that is ready, also while its instances are being replaced.

A connection that could not be made has carried nothing, so another copy may get it. If none answers during an update,
the visitor waits for the new instance.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, TypeVar

from capabilities.rules.numbers import NUMBERS
from deployments.access.open.routes import Copy, Route, route_of
from deployments.outside import OUTSIDE, Unopened
from workers.streams.connection.source import Connected, Factory
from workers.streams.connection.threads import in_thread

T = TypeVar("T")
UPDATING: Final = "being_updated"
AGAIN_S: Final = 0.1
# A copy that did not answer is asked last for so long, until the site knows what has become of it.
AVOIDED_S: Final = 5.0
PORTS_MAX: Final = 10_000


@dataclass(slots=True, eq=False)
class ServicePort:
    """A port of a service, as this process knows it. All of its visitors share that knowledge."""

    deployment: str
    name: str
    number: int
    answered_at: float = 0.0
    failed_at: dict[str, float] = field(default_factory=dict)
    # The visitors who wait for a new instance try it one at a time.
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    latest: Route = Route()
    _read_at: float = float("-inf")
    _reading: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def route(self, *, age_s: float = 0.0) -> Route:
        """Return the route as it was at most so long ago. One reading serves all who wait for it."""
        since = time.monotonic() - age_s
        if self._read_at < since:
            async with self._reading:
                if self._read_at < since:
                    began = time.monotonic()
                    self.latest = await in_thread(lambda: route_of(self.deployment, self.name))
                    self._read_at = began
                    self.failed_at = {key: at for key, at in self.failed_at.items() if began - at < AVOIDED_S}
        return self.latest


_ports: dict[tuple[str, str, int], ServicePort] = {}


def service_port(deployment: str, name: str, number: int) -> ServicePort:
    """Return a port of the service, or of the single copy, with this name."""
    key = (deployment, name, number)
    if key not in _ports:
        if len(_ports) >= PORTS_MAX:
            del _ports[next(iter(_ports))]
        _ports[key] = ServicePort(*key)
    return _ports[key]


class Way:
    """The way of one request or connection to a copy.

    It leads to the copy named `preferred` while that is ready. Otherwise the same `visit` always gets the same other
    one, and a stranger gets any.
    """

    def __init__(self, port: ServicePort, *, preferred: str = "", visit: str = "") -> None:
        self.port, self.preferred, self._visit = port, preferred, visit or secrets.token_hex(4)
        self.route = Route()
        self.copy: Copy | None = None
        self._tried: set[str] = set()
        self._fault: Unopened | None = None
        self._repeated = False
        self._until = time.monotonic() + NUMBERS.visit_wait_s

    async def open(self, connect: Callable[[Copy], Awaitable[T]]) -> T:
        """Return what `connect` makes of the first copy that answers. Raise Unopened or Refusal if none does."""
        age_s = NUMBERS.visit_route_s
        while (made := await self._any(connect, age_s)) is None:
            failed_at = time.monotonic()
            if age_s:  # the route may be outdated
                age_s = 0.0
                continue
            if not self.route.changing:
                raise self._fault or self.route.refusal()
            with suppress(TimeoutError):
                async with asyncio.timeout(self._until - failed_at), self.port.turn:
                    made = await self._awaited(connect, failed_at)
            if made is None and time.monotonic() >= self._until - AGAIN_S:
                raise Unopened(UPDATING, f"{self.port.name} is being updated, and does not answer yet")
            if made is not None:
                break
        return made

    async def again(self) -> bool:
        """Note that the copy took a request and gave no answer. Say whether one that is safe to repeat should be.

        Only one more copy that works gets it: the request may be what ends them.
        """
        assert self.copy is not None
        self._tried.add(self.copy.key)
        route = await self.port.route()
        if any(copy == self.copy and (copy.ready or not route.changing) for copy in route.copies):
            if self._repeated:
                return False
            self._repeated = True
        return route.changing or any(copy.key not in self._tried for copy in route.copies)

    async def _awaited(self, connect: Callable[[Copy], Awaitable[T]], since: float) -> T | None:
        """Try until a copy answers. Return None if one has answered somebody else, or if the change is over."""
        self._tried.clear()
        self._fault = None
        while self.port.answered_at < since and (await self.port.route(age_s=AGAIN_S)).changing:
            await asyncio.sleep(AGAIN_S)
            if (made := await self._any(connect, AGAIN_S)) is not None:
                return made
            self._tried.clear()
            self._fault = None
        return None

    async def _any(self, connect: Callable[[Copy], Awaitable[T]], age_s: float) -> T | None:
        """Try the copies that have not been tried, in the visitor's order."""
        self.route = await self.port.route(age_s=age_s)
        for copy in sorted(self.route.copies, key=self._rank):
            if copy.key in self._tried:
                continue
            try:
                made = await connect(copy)
            except Unopened as fault:
                self._tried.add(copy.key)
                self._fault, self.port.failed_at[copy.key] = fault, time.monotonic()
                continue
            self.copy, self.port.answered_at = copy, time.monotonic()
            self.port.failed_at.pop(copy.key, None)
            return made
        return None

    def _rank(self, copy: Copy) -> tuple[bool, bool, bytes]:
        drawn = hashlib.blake2s(f"{self._visit} {copy.name}".encode()).digest()
        return copy.key in self.port.failed_at, copy.name != self.preferred, drawn


async def connect_to(instance: str, port: int, factory: Factory, host: str = "") -> Connected:
    """Connect a protocol to a port of one instance, or from it to `host`; Unopened says why that is not possible."""
    if OUTSIDE.connections is None:
        raise Unopened("open_unavailable", "this process cannot connect to allocations")
    return await OUTSIDE.connections.open(instance, port, factory, host)
