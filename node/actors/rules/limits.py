"""Limits on invocations: how many run at once in this process, and the key under which an address is counted.

Only broadcasts and behaviors under `/public/` are limited. `allow` is an early check that counts nothing. `acquire`
counts; its limit is slightly higher, so that messages that are already queued get through.
"""

import threading
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import IPv6Address, ip_address, ip_network

from capabilities.rules.refusal import Refusal

PUBLIC = "/public/"


@dataclass(frozen=True, slots=True, kw_only=True)
class ConcurrencyLimits:
    """How many handlers may run at once, by class. ValueError when the numbers contradict each other."""

    public_allow: int = 4096
    public_acquire: int = 4112
    broadcast_allow: int = 1024
    broadcast_acquire: int = 1040
    topic_default: int = 128
    topics: Mapping[str, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        for name, allow, acquire in (
            ("public", self.public_allow, self.public_acquire),
            ("broadcast", self.broadcast_allow, self.broadcast_acquire),
        ):
            if allow <= 0:
                raise ValueError(f"{name}_allow must be positive, not {allow}")
            if acquire < allow:
                raise ValueError(f"{name}_acquire ({acquire}) must be at least {name}_allow ({allow})")
        if self.topic_default <= 0:
            raise ValueError(f"topic_default must be positive, not {self.topic_default}")

    def get_topic_limit(self, name: str) -> int:
        """Return how many handlers may run for the topic `name`."""
        return self.topics.get(name, self.topic_default)


def build_rate_limit_refusal(what: str, active: int, limit: int) -> Refusal:
    """Return the refusal for a class that is full."""
    return Refusal(
        "rate_limit_exceeded",
        f"rate limit exceeded: {active} {what} are running, at most {limit} may",
        status=429,
        hint="try again when some have ended",
    )


class ConcurrencyLimiter:
    """Counts running handlers; shared by all actors of the process."""

    def __init__(self, limits: ConcurrencyLimits | None = None) -> None:
        self._limits = limits or ConcurrencyLimits()
        self._lock = threading.Lock()
        self._public = 0
        self._broadcast = 0
        self._topics: Counter[str] = Counter()

    def configure(self, limits: ConcurrencyLimits) -> None:
        """Use other limits from now on. Running handlers are not affected."""
        with self._lock:
            self._limits = limits

    def count_active(self) -> dict[str, int]:
        """Return how many handlers of each class run."""
        with self._lock:
            return {"public": self._public, "broadcast": self._broadcast, **self._topics}

    def allow(self, path: str, topic: str = "") -> bool:
        """Say whether one more handler may run. Nothing is counted."""
        with self._lock:
            limits = self._limits
            if topic:
                return self._find_broadcast_refusal(topic, limits.broadcast_allow) is None
            return not path.startswith(PUBLIC) or self._public < limits.public_allow

    def acquire(self, path: str, topic: str = "") -> None:
        """Count one more running handler. Raise Refusal when its class or topic is full."""
        with self._lock:
            limits = self._limits
            if topic:
                full = self._find_broadcast_refusal(topic, limits.broadcast_acquire)
                if full is not None:
                    raise full
                self._broadcast += 1
                self._topics[topic] += 1
            elif path.startswith(PUBLIC):
                if self._public >= limits.public_acquire:
                    raise build_rate_limit_refusal("public behaviors", self._public, limits.public_acquire)
                self._public += 1

    def release(self, path: str, topic: str = "") -> None:
        """Count one running handler less. For a topic without running handlers nothing changes."""
        with self._lock:
            if topic:
                if not self._topics[topic]:
                    del self._topics[topic]
                    return
                self._broadcast -= 1
                self._topics[topic] -= 1
                if not self._topics[topic]:
                    del self._topics[topic]
            elif path.startswith(PUBLIC) and self._public:
                self._public -= 1

    def _find_broadcast_refusal(self, topic: str, limit: int) -> Refusal | None:
        if self._broadcast >= limit:
            return build_rate_limit_refusal("broadcasts", self._broadcast, limit)
        topic_limit = self._limits.get_topic_limit(topic)
        if self._topics.get(topic, 0) >= topic_limit:
            return build_rate_limit_refusal(f"broadcasts on {topic}", self._topics[topic], topic_limit)
        return None


# A customer of an internet provider usually has an IPv6 network of this size.
IPV6_PREFIX_LENGTH = 64


def compute_rate_limit_key(address: str) -> str:
    """Return the key under which refusals are counted: an IPv4 address, the network of an IPv6 address, or the text
    itself."""
    try:
        ip = ip_address(address)
    except ValueError:
        return address[:64]
    if isinstance(ip, IPv6Address):
        return str(ip_network((ip, IPV6_PREFIX_LENGTH), strict=False))
    return str(ip)
