"""The channel layer: that of channels_redis, with connections that outlive a silent Redis."""

import time
from typing import Any

from channels_redis.pubsub import RedisPubSubChannelLayer
from redis.asyncio.connection import Connection, parse_url
from redis.exceptions import ConnectionError as RedisConnectionError


class LossDetectingConnection(Connection):
    """A connection that ends when the kernel has given its socket up.

    redis-py takes the kernel's TimeoutError for the end of its own wait, and returns None at once, each time. The
    reader of channels_redis then never yields, and its whole event loop stands.
    """

    async def read_response(
        self, disable_decoding: bool = False, timeout: float | None = None, **options: Any
    ) -> Any:
        started_at = time.monotonic()
        response = await super().read_response(disable_decoding, timeout, **options)
        if response is None and timeout and time.monotonic() - started_at < timeout / 2:
            await self.disconnect(nowait=True)
            raise RedisConnectionError("Redis has been silent for too long")
        return response


class ChannelLayer(RedisPubSubChannelLayer):  # type: ignore[misc]  # the library has no types
    """The layer for the Redis at `address`."""

    def __init__(self, address: str, prefix: str) -> None:
        host: dict[str, object] = dict(parse_url(address))
        kind = host.get("connection_class", Connection)
        assert isinstance(kind, type)
        if issubclass(kind, Connection):  # TCP, with or without TLS
            host["connection_class"] = (
                LossDetectingConnection
                if kind is Connection
                else type("WithTls", (LossDetectingConnection, kind), {})
            )
        # With this option redis-py also repeats a command once on a broken connection. Without it, the first WebSocket
        # after a restart of Redis fails.
        super().__init__(hosts=[host | {"retry_on_timeout": True}], prefix=prefix)
