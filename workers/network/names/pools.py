"""Remembers which addresses a deployment's containers have, and to which names they have answered.

The engine gives a free address to whoever comes next. A neighbour may still use it for a name that it has resolved
once, so the node chooses the addresses itself, from the half of the network that the engine leaves alone.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from ipaddress import IPv4Network
from itertools import chain
from pathlib import Path

from node.workers.locks import hold_file_lock
from workers.network.names.parts import SegmentShare

# A name keeps so many of its latest addresses, besides those that it had when a neighbour started.
LATEST = 16
# The holder of so new an address may have begun after `live` was read.
NEW_S = 60.0


@dataclass(slots=True)
class Entry:
    """An address. `holder` is an instance or a load balancer, and `key` stands for its names."""

    holder: str
    key: str
    address: str
    named_at: float | None = None  # since then it has led to these names
    taken_at: float = 0.0
    told: str = ""  # the further addresses to which the holder's container answers


@dataclass(slots=True)
class AddressPool:
    """The addresses in one `network` of a deployment. `range` is empty if the engine chooses them all."""

    network: str = ""
    range: str = ""
    entries: list[Entry] = field(default_factory=list)
    fixed: list[str] = field(default_factory=list)  # only the containers that ask for them get these

    def of(self, holder: str) -> Entry | None:
        """Return the address of an instance or a load balancer."""
        return next((one for one in self.entries if one.holder == holder), None)

    def named(self, key: str) -> list[Entry]:
        """Return the addresses to which some names have led, the latest last."""
        found = (one for one in self.entries if key and one.key == key and one.named_at is not None)
        return sorted(found, key=lambda one: one.named_at or 0)

    def take(
        self, holder: str, key: str, used: Collection[str], now: float, place: SegmentShare | None = None
    ) -> Entry | None:
        """Return the address of a container that is about to start; None if the engine has to choose.

        `used` are the addresses of other running containers. While one of them has the names, the new one goes without.
        Otherwise it gets the address to which the names have led last. With a `place`, other machines have all
        addresses that are not in it.
        """

        def may_have(address: str) -> bool:
            return address not in self.fixed and (place is None or place.has(address))

        if (own := self.of(holder)) and own.address not in used and may_have(own.address):
            return own
        if own:
            own.holder = ""
        before = self.named(key)
        rival = any(one.address in used for one in before)
        if before and not rival and may_have(before[-1].address):
            before[-1].holder = holder
            return before[-1]
        if free := self._free({*used, *self.fixed}, now, place):
            self._enter(Entry(holder, key, free, None if rival else now, now))
        return self.of(holder)

    def fix(self, holder: str, key: str, address: str, now: float) -> Entry:
        """Give a container its fixed address, to whatever names that has led before."""
        own = self.of(holder)
        if own is None or own.address != address:
            self._enter(own := Entry(holder, key, address, now, now))
        return own

    def _free(self, barred: Collection[str], now: float, place: SegmentShare | None) -> str:
        """Return an address that has led nowhere. In a full range, return the one that was given out first."""
        known = {one.address for one in self.entries}
        if place:
            # A share is small, and an address of the engine's choice would be of no use.
            addresses, former = place.addresses(), [one for one in self.entries if place.has(one.address)]
        else:
            addresses = map(str, IPv4Network(self.range).hosts() if self.range else ())
            former = [one for one in self.entries if now - one.taken_at >= NEW_S]
        former.sort(key=lambda one: one.taken_at)
        choices = chain(
            (address for address in addresses if address not in known), (one.address for one in former)
        )
        return next((address for address in choices if address not in barred), "")

    def _enter(self, entry: Entry) -> None:
        if own := self.of(entry.holder):
            own.holder = ""
        self.entries = [*(one for one in self.entries if one.address != entry.address), entry]

    def prune(self, live: Collection[str], started: Iterable[tuple[str, float]], now: float) -> None:
        """Forget the addresses that no `live` holder has, and that no running container is likely to know.

        `started` has the key and the time of each running container.
        """
        kept = {one.address for one in self.entries if one.holder in live or now - one.taken_at < NEW_S}
        running = list(started)
        for key in {one.key for one in self.entries}:
            named, times = self.named(key), [at for other, at in running if other != key]
            kept.update(one.address for one in named[-(LATEST if times else 1) :])
            for at in times:
                later = sum((one.named_at or 0) <= at for one in named)
                kept.update(one.address for one in named[max(0, later - 1) : later + 1])
        self.entries = [one for one in self.entries if one.address in kept]


class AddressPools:
    """Keeps a file for each network in `folder`. Its name begins with the id of the deployment."""

    def __init__(self, folder: Path, lock: Path) -> None:
        self._folder = folder
        self._lock = lock

    def read(self, name: str) -> AddressPool:
        """Return an address pool, or an empty one."""
        try:
            stored = json.loads((self._folder / name).read_text())
        except (FileNotFoundError, ValueError):
            return AddressPool()
        entries = [Entry(**one) for one in stored["entries"]]
        return AddressPool(stored["network"], stored["range"], entries, stored.get("fixed", []))

    @contextmanager
    def changing(self, name: str) -> Iterator[AddressPool]:
        """Store what the block changes. Other threads and processes wait meanwhile."""
        with hold_file_lock(self._lock):
            pool = self.read(name)
            before = asdict(pool)
            yield pool
            if asdict(pool) != before:
                self._folder.mkdir(parents=True, exist_ok=True)
                temporary = self._folder / "new"
                temporary.write_text(json.dumps(asdict(pool)))
                temporary.replace(self._folder / name)

    def drop(self, deployment_id: str) -> None:
        """Forget a deployment that has ended."""
        for file in (self._folder / deployment_id, *self._folder.glob(f"{deployment_id}.*")):
            file.unlink(missing_ok=True)
