"""Clients of the site's Redis, for what is neither a task nor in the cache."""

from django.conf import settings
from redis import Redis

from node.broker_pinning import build_pin_options

CONNECT_S = 2.0
# Each open stream holds a connection, and the library refuses the 101st. The site limits its streams by itself.
CONNECTIONS_MAX = 10_000


def create_redis_client(timeout_s: float) -> Redis:
    """Return a new client, which waits `timeout_s` for an answer."""
    connect_s = min(timeout_s, CONNECT_S)
    return Redis.from_url(
        settings.REDIS_URL,
        socket_timeout=timeout_s,
        socket_connect_timeout=connect_s,
        max_connections=CONNECTIONS_MAX,
        **build_pin_options(settings.REDIS_URL),
    )
