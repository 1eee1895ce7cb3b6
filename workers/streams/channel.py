"""Channels between two processes of one site, through its Redis. A channel carries what a WebSocket does.

Each direction is a list. Each side has a key that expires unless its process renews it, so the other side notices a
process that has died. Nothing permanent depends on a channel: when one breaks, its stream ends and says so.
"""

import json
import math
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from typing import Final
from weakref import WeakSet

import redis.asyncio
from django.conf import settings
from redis import Redis, RedisError

from capabilities.config.numbers import NUMBERS
from node.broker import create_redis_client
from node.broker_pinning import build_pin_options
from node.workers.stopping import raise_if_stopping, sleep_unless_stopping

PREFIX: Final = "dms-channel"
EXPIRY_S: Final = 15
RENEW_S: Final = 3.0
WAIT_S: Final = 1.0
PAUSE_S: Final = 0.02
# Only bytes wait for room. Texts are short, and a side that could not send one might never read again.
WAITING_MAX: Final = 32
BYTES, TEXT, END = b"b", b"t", b"e"


class ChannelClosedError(ConnectionResetError):
    """One side has closed the channel."""


class ChannelBrokenError(ChannelClosedError):
    """The other side has gone without a word, or Redis has."""


@cache
def get_channel_redis() -> Redis:
    """Return the Redis client of this process."""
    # A blocking read lasts WAIT_S. Redis is gone when it has not answered long after that.
    return create_redis_client(WAIT_S + 5.0)


class Channel:
    """One side of a channel. Both sides know its `name`. Several threads may send while one receives."""

    def __init__(self, name: str, *, serves: bool) -> None:
        asking, serving = f"{PREFIX}:{name}:asking", f"{PREFIX}:{name}:serving"
        self.presence, self.other = (serving, asking) if serves else (asking, serving)
        self.inbox, self.outbox = f"{self.presence}:inbox", f"{self.other}:inbox"
        # The side that serves needs some time to appear.
        self.due_at = 0.0 if serves else time.monotonic() + NUMBERS.elsewhere_answer_s
        self._closed, self._checked_at, self._abandoned = False, 0.0, False
        with _translate_redis_errors():
            try:
                get_channel_redis().set(self.presence, b"1", ex=EXPIRY_S)
            except redis.ConnectionError:
                # A cut has ended the idle connections. Only this command is safe to repeat, so all of them go now.
                get_channel_redis().connection_pool.disconnect(inuse_connections=False)
                get_channel_redis().set(self.presence, b"1", ex=EXPIRY_S)
        _RENEWAL.add(self)

    def send(self, message: bytes | str) -> None:
        """Send a message; bytes as soon as there is room for them."""
        with _translate_redis_errors():
            while isinstance(message, bytes) and get_channel_redis().llen(self.outbox) >= WAITING_MAX:
                if self.is_abandoned():
                    raise ChannelBrokenError("nobody reads it any more")
                sleep_unless_stopping(PAUSE_S)
            self._push(_encode_message(message))

    def _push(self, entry: bytes) -> None:
        pipeline = get_channel_redis().pipeline(transaction=False)
        pipeline.rpush(self.outbox, entry)
        pipeline.expire(self.outbox, EXPIRY_S)
        pipeline.execute()

    def send_json(self, **fields: object) -> None:
        """Send a JSON object."""
        self.send(json.dumps(fields))

    def recv(self, timeout: float | None = None) -> bytes | str:
        """Return the next message.

        Raise ChannelClosedError after the last one, and TimeoutError if none comes in time.
        """
        deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        while not self._closed:
            raise_if_stopping()
            with _translate_redis_errors():
                if popped := get_channel_redis().blpop([self.inbox], timeout=WAIT_S):
                    return self.decode_entry(popped[1])
                self.require_other_side(get_channel_redis().exists(self.other, self.inbox))
            if time.monotonic() >= deadline:
                raise TimeoutError
        raise ChannelClosedError("it was closed")

    def decode_entry(self, entry: bytes | str) -> bytes | str:
        """Return the message in an entry of the inbox; Closed for the last one."""
        assert isinstance(entry, bytes)
        self.due_at = 0.0
        kind, data = entry[:1], entry[1:]
        if kind == END:
            self._abandoned = True
            raise ChannelClosedError("the other side has closed it")
        return data.decode() if kind == TEXT else data

    def require_other_side(self, signs: int) -> None:
        """Raise ChannelBrokenError if there are no signs of the other side, although it should be there by now."""
        if not signs and time.monotonic() >= self.due_at:
            silent = f"it has not answered within {NUMBERS.elsewhere_answer_s:g} s"
            raise ChannelBrokenError(silent if self.due_at else "the other side is gone")

    def is_abandoned(self) -> bool:
        """Say whether nobody waits for further messages. Redis is asked about once a second."""
        if not self._abandoned and time.monotonic() - self._checked_at >= WAIT_S:
            self._checked_at = time.monotonic()
            with _translate_redis_errors():
                self._abandoned = not get_channel_redis().exists(self.other)
        return self._abandoned or self._closed

    def close(self) -> None:
        """End the channel. The other side still gets what was sent before."""
        if not self._closed:
            self._closed = True
            with suppress(RedisError):  # the keys expire
                self._push(END)
                get_channel_redis().delete(self.presence, self.inbox)


class AsyncChannel:
    """A channel within an event loop: the `Carrier` of a connection, whose window limits how much waits in it."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._redis = redis.asyncio.Redis.from_url(
            settings.REDIS_URL,
            socket_timeout=EXPIRY_S,
            socket_connect_timeout=2.0,
            **build_pin_options(settings.REDIS_URL, asynchronous=True),
        )

    async def receive(self) -> bytes | str | None:
        """Return the next message; None when the other side has closed the channel."""
        channel = self._channel
        with _translate_redis_errors():
            while not (popped := await self._redis.blpop([channel.inbox], timeout=WAIT_S)):
                channel.require_other_side(await self._redis.exists(channel.other, channel.inbox))
        with suppress(ChannelClosedError):
            return channel.decode_entry(popped[1])
        return None

    async def send(self, message: bytes | str) -> None:
        """Send a message."""
        await self._push(_encode_message(message))

    async def close(self) -> None:
        """End the channel."""
        with suppress(ChannelBrokenError), _translate_redis_errors():
            await self._push(END)
            await self._redis.delete(self._channel.presence, self._channel.inbox)
            await self._redis.aclose()

    async def _push(self, entry: bytes) -> None:
        pipeline = self._redis.pipeline(transaction=False)
        pipeline.rpush(self._channel.outbox, entry)
        pipeline.expire(self._channel.outbox, EXPIRY_S)
        with _translate_redis_errors():
            await pipeline.execute()


def _encode_message(message: bytes | str) -> bytes:
    return BYTES + message if isinstance(message, bytes) else TEXT + message.encode()


@contextmanager
def _translate_redis_errors() -> Iterator[None]:
    try:
        yield
    except RedisError as error:
        raise ChannelBrokenError(f"the site's Redis: {error}") from None


class _Renewal:
    """Renews the keys of this process' channels in one thread. A channel that nobody holds any more expires."""

    def __init__(self) -> None:
        self._channels: WeakSet[Channel] = WeakSet()
        self._lock = threading.Lock()
        self._running = False

    def add(self, channel: Channel) -> None:
        with self._lock:
            self._channels.add(channel)
            if not self._running:
                self._running = True
                threading.Thread(target=self._run, name="channels", daemon=True).start()

    def _run(self) -> None:
        while True:
            time.sleep(RENEW_S)
            with self._lock:
                keys = [key for channel in self._channels for key in (channel.presence, channel.inbox)]
            pipeline = get_channel_redis().pipeline(transaction=False)
            for key in keys:
                pipeline.expire(key, EXPIRY_S)
            with suppress(RedisError):  # Redis may be away for a moment
                pipeline.execute()


_RENEWAL: Final = _Renewal()
