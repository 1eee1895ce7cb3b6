"""Limits on invocations: how many run at once, how many wait in the mailbox, and how addresses are counted.

Only broadcasts and behaviors under `/public/` are limited. `allow` is an early check that counts nothing. `acquire`
counts; its limit is slightly higher, so that messages that are already queued get through.
"""

import queue
import threading
from collections import Counter
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field
from ipaddress import IPv6Address, ip_address, ip_network
from typing import Any

from capabilities.rules.refusal import Refusal
from capabilities.rules.supplies import Holder, Holdings
from node.workers.stopping import Interrupted

PUBLIC = "/public/"

IDLE_S = 10.0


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


def do_nothing() -> None:
    """Do nothing after a message."""


def _build_closed_refusal() -> Refusal:
    return Refusal("mailbox_closed", "this actor is stopping", status=503, hint="try again later")


class Mailbox:
    """Holds at most `depth` waiting messages; at most `workers` are handled at once, in order of arrival.

    `after` runs in the worker's thread after each message, and `closing` when the thread ends or has been idle.
    """

    def __init__(
        self,
        depth: int,
        workers: int,
        *,
        name: str = "mailbox",
        after: Callable[[], None] = do_nothing,
        closing: Callable[[], None] = do_nothing,
    ) -> None:
        if depth <= 0 or workers <= 0:
            raise ValueError(f"depth ({depth}) and workers ({workers}) must be positive")
        self._waiting: queue.Queue[tuple[Future[Any], Callable[[], Any], Holder] | None] = queue.Queue(depth)
        self._senders = Holdings()
        self._depth = depth
        self._workers = workers
        self._name = name
        self._after = after
        self._closing = closing
        self._lock = threading.Lock()
        self._threads: list[threading.Thread] = []
        self._idle = 0
        self._stopped = False

    @property
    def waiting(self) -> int:
        """The number of waiting messages."""
        return self._waiting.qsize()

    def put[Result](self, work: Callable[[], Result], sender: Holder = ()) -> Future[Result]:
        """Queue `work` within the sender's part; return its future, or Refusal `mailbox_full` / `mailbox_closed`."""
        future: Future[Result] = Future()
        with self._lock:
            if self._stopped:
                raise _build_closed_refusal()
            if not self._senders.has_capacity(sender, self._depth):
                raise Refusal(
                    "mailbox_full",
                    "the mailbox is full for this sender: "
                    f"{self._senders.count_held(sender)} of their messages wait, and "
                    f"each may use half of what the others leave of {self._depth} (DMS_MAILBOX_DEPTH)",
                    status=503,
                    hint="send it again in a moment; it has not been handled",
                )
            self._senders.add(sender)
            self._waiting.put_nowait((future, work, sender))
            if self._waiting.qsize() > self._idle and len(self._threads) < self._workers:
                thread = threading.Thread(target=self._run_worker, name=self._name, daemon=True)
                self._threads.append(thread)
                thread.start()
        return future

    def stop(self) -> None:
        """Refuse new messages, handle the waiting ones, and return when the threads have ended."""
        with self._lock:
            self._stopped = True
            threads = list(self._threads)
        for _ in threads:
            self._waiting.put(None)
        for thread in threads:
            thread.join()

    def _run_worker(self) -> None:
        while True:
            with self._lock:
                self._idle += 1
            try:
                item = self._waiting.get(timeout=IDLE_S)
            except queue.Empty:
                self._closing()
                item = self._waiting.get()
            with self._lock:
                self._idle -= 1
                if item is not None:
                    self._senders.add(item[2], -1)
            if item is None:
                self._closing()
                return
            self._handle(*item[:2])

    def _handle(self, future: Future[Any], work: Callable[[], Any]) -> None:
        # Skip a message whose sender stopped waiting for the answer.
        if not future.set_running_or_notify_cancel():
            return
        try:
            result = work()
        except Interrupted:
            self._after()
            future.set_exception(_build_closed_refusal())
        except BaseException as error:  # noqa: BLE001 - the caller that waits gets it
            self._after()
            future.set_exception(error)
        else:
            self._after()
            future.set_result(result)
