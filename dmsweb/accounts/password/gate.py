"""A limit on password attempts, applied before a thread, a session or the database is used.

Anybody may post to the login page as fast as the network allows. Besides its hash, each attempt takes milliseconds of
the one interpreter that serves the pages. Therefore the gate admits attempts one by one at a steady pace. A few may
wait, which costs only a connection; the others get a stored answer 429. An address that tries often is refused at a
shorter queue, so that a single attempt still gets in while others try by the hundred. Addresses that keep trying
although they are refused share a much slower pace: at the full pace, their hashes would take a whole core.

It takes seconds to recognise those addresses. So while the gate refuses many attempts, an address that tries again
sooner than a person would is refused at once, and its attempt that still waits is dropped before it costs a hash.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import Callable, MutableMapping
from typing import Any

from capabilities.config.numbers import NUMBERS, Numbers
from capabilities.limits.buckets import KNOWN_MAX, SharedBuckets
from capabilities.rules.cache import LruCache
from dmsweb.api.limits import (
    Application,
    Receive,
    Scope,
    Send,
    read_asgi_body,
    read_with_timeout,
    replay_body,
)
from node.actors.rules.limits import compute_rate_limit_key

MINUTE_S = 60.0
# The part of the places that an address cannot take once it has used up its own places.
RESERVED_FRACTION = 0.75
REDIRECTS = range(300, 400)


class RefusalCounter:
    """Counts the refusals of each address in this process, until it has had none for a minute."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._counts: LruCache[str, tuple[int, float]] = LruCache(KNOWN_MAX)

    def count_refusals(self, key: str) -> int:
        """Return the recent refusals of an address."""
        count, refused_at = self._counts.get(key) or (0, 0.0)
        return count if 0 <= self._clock() - refused_at < MINUTE_S else 0

    def record_refusal(self, key: str) -> None:
        """Add a refusal to the count of an address."""
        self._counts.put(key, (self.count_refusals(key) + 1, self._clock()))


class FloodDetector:
    """Finds the addresses that try again without a pause, while this process refuses many attempts."""

    def __init__(self, numbers: Numbers, clock: Callable[[], float]) -> None:
        self._clock = clock
        # The time in which a full queue empties. Every refusal asks for a pause of at least this length.
        self._pause_s = numbers.password_checks_at_once / numbers.password_checks_per_s
        self._refusal_times: deque[float] = deque(maxlen=numbers.password_checks_at_once)
        self._attempt_times: LruCache[str, tuple[float, ...]] = LruCache(KNOWN_MAX)

    def record_attempt(self, key: str) -> None:
        """Remember the times of the last two attempts of an address."""
        earlier = self._attempt_times.get(key) or ()
        self._attempt_times.put(key, (*earlier[-1:], self._clock()))

    def record_refusal(self) -> None:
        """Remember that an attempt of any address was refused."""
        self._refusal_times.append(self._clock())

    def is_part_of_flood(self, key: str) -> bool:
        """Say whether a flood is under way, and the last attempt of the address followed another without a pause."""
        refusals, attempts = self._refusal_times, self._attempt_times.get(key) or ()
        is_flooded = len(refusals) == refusals.maxlen and 0 <= self._clock() - refusals[0] < self._pause_s
        return is_flooded and len(attempts) > 1 and attempts[-1] - attempts[0] < self._pause_s


class PasswordCheckQueue:
    """The site's queue of password checks, for one event loop.

    `password_checks_at_once` attempts run or wait; one begins every 1 / `password_checks_per_s` seconds. The pace and
    the attempts of each address count for all processes. An attempt that finds the queue full does not ask the cache.
    """

    def __init__(self, numbers: Numbers = NUMBERS, clock: Callable[[], float] = time.time) -> None:
        self._max_slots = numbers.password_checks_at_once
        # Each attempt that waits, in any process, has spent a token in advance.
        self._pace = SharedBuckets("passwords", numbers.password_checks_per_s, 1, clock)
        self._addresses = SharedBuckets("attempts", 1 / MINUTE_S, numbers.password_checks_of_address, clock)
        self._refusals, self._refusals_max = RefusalCounter(clock), numbers.password_checks_of_address
        self._flood_pace = SharedBuckets("flood", numbers.password_checks_of_flood_per_s, 1, clock)
        self._flood = FloodDetector(numbers, clock)
        self._taken = 0
        self._lock = asyncio.Lock()

    async def acquire_slot(self, address: str) -> float | None:
        """Take a place; return the seconds until the attempt may begin, or None if there is no place."""
        key = compute_rate_limit_key(address)
        self._flood.record_attempt(key)
        ignores_refusals = self._refusals.count_refusals(key) >= self._refusals_max
        is_flooding = ignores_refusals or self._flood.is_part_of_flood(key)
        wait_s = None
        if not is_flooding or await self._spend_flood_token():
            wait_s = await self._enter_queue(key)
        if wait_s is None:
            self._refusals.record_refusal(key)
            self._flood.record_refusal()
        return wait_s

    async def wait_for_turn(self, address: str, wait_s: float) -> bool:
        """Wait until an attempt may begin. Return False if its address has joined a flood in the meantime."""
        key = compute_rate_limit_key(address)
        # Such an attempt has got its place at the slow pace, and keeps it.
        was_flooding = self._flood.is_part_of_flood(key)
        await asyncio.sleep(wait_s)
        return was_flooding or not self._flood.is_part_of_flood(key)

    async def _spend_flood_token(self) -> bool:
        async with self._lock:
            if self._flood_pace.estimate_remaining() < 1:
                return False
            return await asyncio.to_thread(self._flood_pace.spend, needs=1) is not None

    async def _enter_queue(self, key: str) -> float | None:
        async with self._lock:
            used = min(1.0, 1 - self._addresses.estimate_remaining(key) / self._addresses.burst)
            places = math.ceil(self._max_slots * (1 - RESERVED_FRACTION * used))
            if self._taken >= places or self._pace.estimate_remaining() < 1 - places:
                return None
            wait_s = await asyncio.to_thread(self._spend_tokens, key, places)
            self._taken += wait_s is not None
            return wait_s

    def _spend_tokens(self, key: str, places: int) -> float | None:
        wait_s = self._pace.spend(needs=1 - places)
        if wait_s is not None:
            self._addresses.spend(key)
        return wait_s

    def release_slot(self) -> None:
        """Give the place back."""
        self._taken -= 1


class PasswordGate:
    """ASGI middleware that limits requests which check a password.

    `checks` says whether a POST to a path checks a password; `answer` returns headers and body of the refusal.
    """

    def __init__(
        self,
        application: Application,
        *,
        checks: Callable[[str], bool],
        answer: Callable[[], tuple[list[tuple[bytes, bytes]], bytes]],
        numbers: Numbers = NUMBERS,
    ) -> None:
        self._application, self._checks, self._build_refusal = application, checks, answer
        self._min_refusal_s = numbers.password_refusal_min_s
        self._body_s = numbers.request_body_timeout_s
        self._queue = PasswordCheckQueue(numbers)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass on requests that check no password, and as many of the others as the limits allow."""
        if scope["type"] != "http" or scope["method"] != "POST" or not self._checks(scope["path"]):
            await self._application(scope, receive, send)
            return
        # Read the body before taking a place: a client that sends half a request would otherwise keep the place.
        body = await read_with_timeout(read_asgi_body(receive), self._body_s)
        if body is None:
            return
        address = str((scope.get("client") or ("",))[0])
        wait_s = await self._queue.acquire_slot(address)
        if wait_s is None:
            await self._send_refusal(send)
            return
        try:
            if await self._queue.wait_for_turn(address, wait_s):
                await self._application(
                    scope, replay_body(body, receive), _delay_non_redirects(self._min_refusal_s, send)
                )
            else:
                await self._send_refusal(send)
        finally:
            self._queue.release_slot()

    async def _send_refusal(self, send: Send) -> None:
        headers, body = self._build_refusal()
        await send({"type": "http.response.start", "status": 429, "headers": headers})
        await send({"type": "http.response.body", "body": body})


def _delay_non_redirects(min_delay_s: float, send: Send) -> Send:
    """Return a `send` that holds back all answers but redirects for `min_delay_s`, to hide how long a hash took."""
    started = time.monotonic()

    async def send_delayed(message: MutableMapping[str, Any]) -> None:
        if message["type"] == "http.response.start" and message["status"] not in REDIRECTS:
            await asyncio.sleep(max(0.0, started + min_delay_s - time.monotonic()))
        await send(message)

    return send_delayed
