"""Celery's transport for `rediss://`: that of kombu, with connections that understand a pinned certificate."""

from kombu.transport import redis

from node.broker_pinning import PinnedConnection


class PinnedChannel(redis.Channel):
    """A channel whose TLS connections accept the option `ssl_pin`."""

    connection_class_ssl = PinnedConnection


class Transport(redis.Transport):
    """The transport with those channels."""

    Channel = PinnedChannel
