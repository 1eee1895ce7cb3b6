"""Limits the rate at which a machine exchanges files with its guests."""

import asyncio
import math
import time
from collections.abc import Generator, Iterable, Iterator
from typing import Final
from uuid import UUID

from channels.db import database_sync_to_async

from capabilities.limits.buckets import SharedBuckets
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.lending.pauses import must_give_way
from node.models import Node
from node.profile.rules.preferences import get_guest_bytes_per_s
from node.selectors import get_local_node_ids
from node.workers.stopping import sleep_unless_stopping

# A running transfer follows a changed preference after at most so long.
RELOAD_S: Final = 2.0
# The sender of a signed message gives up soon after this time.
RESPONSE_DELAY_MAX_S: Final = 20.0


class GuestRateLimit:
    """The limit of one transfer for `owner`. All transfers of a machine's guests share one rate, in all processes."""

    def __init__(self, node_id: UUID, owner: Identity) -> None:
        self._node_id, self._owner = node_id, owner
        self._buckets: SharedBuckets | None = None
        self._reload_at = 0.0 if owner.is_guest else math.inf

    @classmethod
    def for_site_files(cls, owner: Identity) -> GuestRateLimit:
        """Return the limit of a transfer that concerns no instance, such as an upload: that of this machine."""
        return cls(get_local_node_ids()[0], owner)

    def reserve(self, size_bytes: int, *, max_delay_s: float = math.inf) -> float:
        """Return how many seconds to wait before these bytes travel. Raise Refusal if others wait too long already."""
        if (buckets := self._load_buckets()) is None:
            return 0.0
        needs = size_bytes - max_delay_s * buckets.per_s
        delay_s = buckets.spend(str(self._node_id), needs=needs, tokens=size_bytes)
        if delay_s is None:
            raise Refusal(
                "rate_limited", "the owner of this machine limits the transfers of guests", status=429
            )
        return delay_s

    def throttle(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Return the chunks, which come no faster than the limit allows. Closing the result closes their source."""
        source = iter(chunks)
        return self._iter_delayed(source) if self._owner.is_guest else source

    def _iter_delayed(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        try:
            for chunk in chunks:
                self.delay(len(chunk))
                yield chunk
        finally:
            if isinstance(chunks, Generator):
                chunks.close()

    def delay(self, size_bytes: int) -> None:
        """Wait until these bytes may travel."""
        sleep_unless_stopping(self.reserve(size_bytes))

    async def adelay(self, size_bytes: int) -> None:
        """Do the same without blocking the event loop."""
        if not self.is_inactive():
            await asyncio.sleep(await database_sync_to_async(self.reserve)(size_bytes))

    def delay_response(self, size_bytes: int) -> None:
        """Wait until a response with these bytes may travel. Raise Refusal if its receiver would not wait so long."""
        sleep_unless_stopping(self.reserve(size_bytes, max_delay_s=RESPONSE_DELAY_MAX_S))

    def is_inactive(self) -> bool:
        """Return whether no limit applies, as far as that is known without a query."""
        return self._buckets is None and time.monotonic() < self._reload_at

    def _load_buckets(self) -> SharedBuckets | None:
        if time.monotonic() >= self._reload_at:
            self._reload_at = time.monotonic() + RELOAD_S
            node = Node.objects.filter(pk=self._node_id).only("preferences").first()
            rate = get_guest_bytes_per_s(node.preferences) if node else 0.0
            is_limited = rate and must_give_way(self._owner)
            self._buckets = SharedBuckets("guest-transfers", rate, burst=rate) if is_limited else None
        return self._buckets
