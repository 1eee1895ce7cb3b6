"""Live updates of open pages: one small message for each changed object.

Pages subscribe to groups (`deployment.<id>`, `node.<id>`, `identity.<pk>`) and fetch what changed. A lost message
only delays the page. Services call `publish_live_update()` inside their transaction; the message is sent after the
commit.

In each process, one daemon thread owns an event loop and publishes to the channel layer. A call from synchronous code
would make a new loop each time, at forty times the cost. A group gets at most `NUMBERS.live_updates_per_s` messages a
second; faster changes become one message at the end of the interval.
"""

import asyncio
import logging
import os
import threading
import time
from collections.abc import Callable

from channels.layers import get_channel_layer
from django.db import transaction

from capabilities.config.numbers import NUMBERS

logger = logging.getLogger(__name__)

# Bounds the memory of a process whose broker is down: beyond it, new groups are dropped.
WAITING_MAX = 10_000


class LivePublisher:
    """Announces groups from one thread. `send` publishes one group and may raise; `clock` gives seconds."""

    def __init__(
        self,
        send: Callable[[str], None],
        *,
        interval_s: float,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._send = send
        self._interval_s = interval_s
        self._clock = clock
        self._condition = threading.Condition()
        self._waiting: dict[str, None] = {}
        self._sent_at: dict[str, float] = {}
        self._busy = False
        self._failing = False

    def announce(self, groups: tuple[str, ...]) -> None:
        """Note that `groups` changed, and return at once."""
        with self._condition:
            if len(self._waiting) < WAITING_MAX:
                self._waiting.update(dict.fromkeys(groups))
            self._condition.notify_all()

    def take_due_groups(self) -> tuple[list[str], float | None]:
        """Return the groups that are due, and how long to wait for the next (None: until something changes)."""
        now = self._clock()
        due, soonest = [], None
        for group in list(self._waiting):
            left = self._sent_at.get(group, -self._interval_s) + self._interval_s - now
            if left <= 0:
                due.append(group)
                del self._waiting[group]
                self._sent_at[group] = now
            else:
                soonest = left if soonest is None else min(soonest, left)
        if len(self._sent_at) > WAITING_MAX:
            self._sent_at = {group: at for group, at in self._sent_at.items() if now - at < self._interval_s}
        return due, soonest

    def publish(self, groups: list[str]) -> None:
        """Send each group; a failure is logged once until sending works again, and never raised."""
        for group in groups:
            try:
                self._send(group)
            except Exception as error:  # noqa: BLE001 - whatever the broker's client raises: pages catch up
                if not self._failing:
                    logger.warning("live updates are not published, pages catch up by themselves: %s", error)
                self._failing = True
            else:
                self._failing = False

    def run(self) -> None:
        while True:
            with self._condition:
                due, pause_s = self.take_due_groups()
                self._busy = bool(due)
                if not due:
                    self._condition.notify_all()
                    self._condition.wait(pause_s)
                    continue
            self.publish(due)

    def flush(self, timeout_s: float) -> bool:
        """Wait until all announced groups were sent, or sending failed. Return False when the time is over."""
        with self._condition:
            return self._condition.wait_for(lambda: not self._waiting and not self._busy, timeout_s)


def _build_sender() -> Callable[[str], None]:
    loop = asyncio.new_event_loop()

    def send(group: str) -> None:
        layer = get_channel_layer()
        loop.run_until_complete(
            asyncio.wait_for(
                layer.group_send(group, {"type": "live.changed", "group": group}),
                NUMBERS.live_publish_timeout_s,
            )
        )

    return send


_lock = threading.Lock()
_publishers: dict[int, LivePublisher] = {}


def _get_publisher() -> LivePublisher:
    """Return the publisher of this process. A forked child starts its own, since threads do not survive a fork."""
    publisher = _publishers.get(os.getpid())
    if publisher is not None:
        return publisher
    with _lock:
        publisher = _publishers.get(os.getpid())
        if publisher is None:
            publisher = LivePublisher(_build_sender(), interval_s=1 / NUMBERS.live_updates_per_s)
            threading.Thread(target=publisher.run, name="live-publisher", daemon=True).start()
            _publishers[os.getpid()] = publisher
        return publisher


def flush_live_updates(timeout_s: float) -> None:
    """Wait until the announced groups are published: the publishing thread ends with the process."""
    publisher = _publishers.get(os.getpid())
    if publisher is not None:
        publisher.flush(timeout_s)


def format_account_group(user_pk: int) -> str:
    """Return the group of an account. A change tells its open connections to check their rights again."""
    return f"account.{user_pk}"


def publish_live_update(*groups: str) -> None:
    """Announce a change to `groups` after commit. Never raises, never waits for the broker."""
    if groups:
        transaction.on_commit(lambda: _get_publisher().announce(groups), robust=True)
