"""The channel layer: that of channels_redis, with connections that outlive a restart of Redis."""

from channels_redis.pubsub import RedisPubSubChannelLayer
from redis.asyncio.connection import parse_url

from node.broker_pinning import build_pin_options


class ChannelLayer(RedisPubSubChannelLayer):  # type: ignore[misc]  # the library has no types
    """The layer for the Redis at `address`."""

    def __init__(self, address: str, prefix: str) -> None:
        host: dict[str, object] = {**parse_url(address), **build_pin_options(address, asynchronous=True)}
        # With this option redis-py also repeats a command once on a broken connection. Without it, the first WebSocket
        # after a restart of Redis fails.
        super().__init__(hosts=[host | {"retry_on_timeout": True}], prefix=prefix)
