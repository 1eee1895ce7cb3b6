"""Supplies of which processes hold something for a while, such as open connections.

The cache has an entry for each holder and each group of holders. It says how much each process has leased for them, and
until when. A thread renews the leases of its process. So what a killed process held returns by itself, and a cache that
was wiped fills again.
"""

import asyncio
import hashlib
import logging
import math
import os
import secrets
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from itertools import batched

from django.core.cache import cache

from capabilities.config.numbers import NUMBERS
from capabilities.limits.locks import hold_cache_lock
from capabilities.rules.refusal import Refusal
from capabilities.rules.supplies import Holder, Holdings, Release, Supply

logger = logging.getLogger(__name__)
# A place stays leased for so long after its use. The next of a page's hundred requests then need not ask the cache.
LINGER_S = 0.1
RETRY_S = 0.2
BATCH = 200
# For each process: the amount, and the end of its lease.
Leases = dict[str, tuple[int, float]]


@dataclass(slots=True)
class SharedSupply(Supply):
    """A supply that all processes count together. Giving back never waits for the cache."""

    _held: Holdings = field(default_factory=Holdings)
    _leased: dict[Holder, int] = field(default_factory=dict)
    # The garbage collector may give something back in a thread that has this lock.
    _changed: threading.Condition = field(default_factory=threading.Condition)
    _renewing: bool = False
    _token: str = field(default_factory=lambda: secrets.token_hex(4))

    @property
    def used(self) -> int:
        """How many are taken in this process."""
        return self._held.count_held(())

    def acquire(self, holder: Holder, wait_s: float = 0.0) -> Release:
        """Take one, and return the function that gives it back; a second call of that does nothing.

        Raise Refusal if the holder still has their whole part after `wait_s`.
        """
        until = time.monotonic() + wait_s
        while True:
            try:
                return self._take_leased(holder) or self._lease(holder)
            except Refusal:
                if time.monotonic() >= until:
                    raise
            time.sleep(RETRY_S)

    async def aacquire(self, holder: Holder) -> Release:
        """Do what `acquire` does, without blocking the event loop."""
        if release := self._take_leased(holder):
            return release
        taking = asyncio.ensure_future(asyncio.to_thread(self.acquire, holder))
        try:
            return await asyncio.shield(taking)
        except asyncio.CancelledError:
            taking.add_done_callback(_release_abandoned)
            raise

    def hold_slot(self, holder: Holder, wait_s: float = 0.0) -> AbstractContextManager[None]:
        """Hold one for the time of a block; see `acquire`."""
        return _release_on_exit(self.acquire(holder, wait_s))

    async def ahold_slot(self, holder: Holder) -> AbstractContextManager[None]:
        """Hold one for the time of a block in the event loop: `with await supply.aheld(holder):`."""
        return _release_on_exit(await self.aacquire(holder))

    def _take_leased(self, holder: Holder) -> Release | None:
        """Take one that this process has just given back, if there is one."""
        with self._changed:
            spare = all(
                self._held.count_held(group) < self._leased.get(group, 0)
                for group in _list_holder_groups(holder)
            )
            return self._hold(holder) if spare and self._held.has_capacity(holder, self.total) else None

    def _lease(self, holder: Holder) -> Release:
        with hold_cache_lock(self.setting):
            others = self._read_other_leases(_list_holder_groups(holder))
            with self._changed:
                site = Holdings()
                for group in reversed(_list_holder_groups(holder)):
                    everywhere = self._held.count_held(group) + sum(
                        amount for amount, _ in others[group].values()
                    )
                    site.add(group, everywhere - site.count_held(group))
                if not site.has_capacity(holder, self.total):
                    raise self.build_refusal(site.count_held(holder), site.compute_limit(holder, self.total))
                release = self._hold(holder)
            self._write_leases(others)
        return release

    def _hold(self, holder: Holder) -> Release:
        self._held.add(holder)
        holding = [holder]

        def release() -> None:
            with self._changed:
                if holding:
                    self._held.add(holding.pop(), -1)
                    self._changed.notify()

        return release

    @property
    def _process(self) -> str:
        # Forks share the token, and containers may share a number.
        return f"{self._token}-{os.getpid()}"

    def _build_cache_key(self, group: Holder) -> str:
        return f"supply:{self.setting}:{hashlib.blake2b(repr(group).encode(), digest_size=12).hexdigest()}"

    def _read_other_leases(self, groups: Sequence[Holder]) -> dict[Holder, Leases]:
        """Read the leases that other processes have for these groups."""
        keys = {group: self._build_cache_key(group) for group in groups}
        leases_by_key: dict[str, Leases] = cache.get_many(keys.values())
        now, own = time.time(), self._process
        return {
            group: {
                process: lease
                for process, lease in leases_by_key.get(key, {}).items()
                if process != own and lease[1] > now
            }
            for group, key in keys.items()
        }

    def _write_leases(self, others: Mapping[Holder, Leases]) -> None:
        """Lease exactly what this process holds for these groups, beside the leases of the others."""
        until = time.time() + NUMBERS.supply_lease_s
        with self._changed:
            for group, leases in others.items():
                if amount := self._held.count_held(group):
                    self._leased[group], leases[self._process] = amount, (amount, until)
                else:
                    self._leased.pop(group, None)
            if self._leased and not self._renewing:
                self._renewing = True
                threading.Thread(target=self._renew, name="supply-lease", daemon=True).start()
        entries = {self._build_cache_key(group): leases for group, leases in others.items()}
        cache.set_many(entries, math.ceil(NUMBERS.supply_lease_s))

    def _list_overleased_groups(self) -> list[Holder]:
        return [group for group, amount in self._leased.items() if self._held.count_held(group) < amount]

    def _renew(self) -> None:
        """Renew the leases and end those of what was given back, until none is left."""
        every_s = NUMBERS.supply_lease_s / 4
        due = time.monotonic() + every_s
        while True:
            with self._changed:
                if not self._leased:
                    self._renewing = False
                    return
                self._changed.wait_for(self._list_overleased_groups, due - time.monotonic())
            time.sleep(LINGER_S)
            with self._changed:
                groups = self._list_overleased_groups()
                if time.monotonic() >= due:
                    groups, due = list(self._leased), time.monotonic() + every_s
            try:
                for batch in batched(groups, BATCH, strict=False):
                    with hold_cache_lock(self.setting):
                        self._write_leases(self._read_other_leases(batch))
            except Exception:
                logger.exception("the leases of %s are not renewed", self.what)
                time.sleep(every_s)


def _list_holder_groups(holder: Holder) -> list[Holder]:
    """Return the site, the groups of a holder, and the holder."""
    return [holder[:length] for length in range(len(holder) + 1)]


@contextmanager
def _release_on_exit(release: Release) -> Iterator[None]:
    try:
        yield
    finally:
        release()


def _release_abandoned(taken: asyncio.Future[Release]) -> None:
    if not taken.cancelled() and taken.exception() is None:
        taken.result()()
