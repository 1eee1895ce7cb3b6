"""Django's Redis cache, for a Redis that may be away at any time and that worker nodes can write to."""

import json
import logging
import time
from collections.abc import Callable, Iterable
from typing import Any, ClassVar

import redis
from django.core.cache.backends.base import DEFAULT_TIMEOUT
from django.core.cache.backends.locmem import LocMemCache
from django.core.cache.backends.redis import RedisCache

from capabilities.config.numbers import NUMBERS
from node.broker_pinning import build_pin_options

logger = logging.getLogger(__name__)
IN_MEMORY_MAX = 10_000


class JsonSerializer:
    """Stores values as JSON. With pickles, whoever knows Redis' password could run code beside the site's key."""

    def dumps(self, value: object) -> str:
        """Return the text of a value. That of an integer is one that Redis can increment."""
        return json.dumps(value, separators=(",", ":"))

    def loads(self, data: bytes) -> object:
        """Return the value of a text; None if it is no JSON."""
        try:
            return json.loads(data)
        except ValueError:
            return None


class ProcessPool(redis.ConnectionPool):
    """One pool for the process. Under ASGI, Django makes a backend for each request, which would connect anew."""

    _pools: ClassVar[dict[str, redis.ConnectionPool]] = {}

    @classmethod
    def from_url(cls, url: str, **options: Any) -> Any:
        """Return the pool for an address."""
        if url not in cls._pools:
            cls._pools[url] = redis.ConnectionPool.from_url(url, **options, **build_pin_options(url))
        return cls._pools[url]


class SiteCache(RedisCache):
    """A process keeps a copy of what it writes. While Redis is away, it goes on with that copy alone.

    So limits then count for each process, and nothing fails. Only one call in `cache_retry_s` waits for a silent Redis.
    """

    _away_until: ClassVar[dict[str, float]] = {}

    def __init__(self, server: str, params: dict[str, Any]) -> None:
        # As a list, the address is not split at a comma in its password.
        super().__init__([server], params)
        self._address = server
        self._copy = LocMemCache(server, params | {"OPTIONS": {"MAX_ENTRIES": IN_MEMORY_MAX}})

    def _call_with_fallback[Result](
        self, shared: Callable[[], Result], fallback: Callable[[], Result]
    ) -> Result:
        """Return the result of `shared`, or that of `fallback` if Redis is away or refuses."""
        until = self._away_until.get(self._address)
        if until is not None:
            if time.monotonic() < until:
                return fallback()
            self._away_until[self._address] = time.monotonic() + NUMBERS.cache_retry_s
        try:
            result = shared()
        except (redis.RedisError, OSError) as error:
            if until is None:
                logger.warning("limits count for each process until Redis answers again: %s", error)
            self._away_until[self._address] = time.monotonic() + NUMBERS.cache_retry_s
            return fallback()
        if until is not None:
            self._away_until.pop(self._address, None)
        return result

    def _read[Result](self, method: Callable[..., Result], *arguments: object) -> Result:
        fallback: Callable[..., Result] = getattr(self._copy, method.__name__)
        return self._call_with_fallback(lambda: method(*arguments), lambda: fallback(*arguments))

    def _write[Result](self, method: Callable[..., Result], *arguments: object) -> Result:
        fallback: Result = getattr(self._copy, method.__name__)(*arguments)
        return self._call_with_fallback(lambda: method(*arguments), lambda: fallback)

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        value = self._read(super().get, key, default, version)
        return default if value is None else value

    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        values = self._read(super().get_many, list(keys), version)
        return {key: value for key, value in values.items() if value is not None}

    def has_key(self, key: str, version: int | None = None) -> bool:
        return self._read(super().has_key, key, version)

    def add(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        add = super().add
        # The copy gets only what was added: a lock that another process holds must not stay in it.
        added = self._call_with_fallback(lambda: add(key, value, timeout, version), lambda: None)
        if added is False:
            return False
        return self._copy.add(key, value, timeout, version) or bool(added)

    def set(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        self._write(super().set, key, value, timeout, version)

    def set_many(
        self, data: dict[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[str]:
        return self._write(super().set_many, data, timeout, version)

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        return self._write(super().touch, key, timeout, version)

    def incr(self, key: str, delta: int = 1, version: int | None = None) -> int:
        return self._read(super().incr, key, delta, version)

    def delete(self, key: str, version: int | None = None) -> bool:
        return self._write(super().delete, key, version)

    def delete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        self._write(super().delete_many, list(keys), version)

    def clear(self) -> None:
        """Delete the keys of the cache. Django's own method would empty the broker's queues, too."""
        self._copy.clear()
        with redis.Redis.from_url(self._address, **build_pin_options(self._address)) as client:
            for key in client.scan_iter(f"{self.key_prefix}:*"):
                client.delete(key)
