"""Remembers a deployment's addresses on this machine: its share of the network, and what each container has.

The engine gives a free address to whoever comes next. A neighbour may still use it for a name that it has resolved
once, so the node chooses the addresses itself, from the half of the network that the engine leaves alone.
"""

import json
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from ipaddress import IPv4Address, IPv4Network
from itertools import chain
from pathlib import Path

from pydantic import ValidationError

from capabilities.rules.atomic_files import write_atomically
from capabilities.rules.file_locks import hold_file_lock
from deployments.networks.rules.wire import AddressShare, WireValue
from workers.executors.base import Cause, ExecutorError

# A name keeps so many of its latest addresses, besides those that it had when a neighbour started.
LATEST = 16
# The holder of so new an address may have begun after `live` was read.
NEW_S = 60.0


class SegmentShare(WireValue):
    """A segment as the plan wants it here: its subnet, and the addresses that this machine may give out."""

    subnet: IPv4Network
    share: AddressShare

    def iter_addresses(self) -> Iterator[str]:
        """Yield the addresses for instances and load balancers."""
        barred = (self.share.router, self.subnet[0], self.subnet[-1])
        return (str(address) for part in self.share.ranges for address in part if address not in barred)

    def has_address(self, address: str) -> bool:
        """Say whether an instance or a load balancer may have an address."""
        parsed = IPv4Address(address)
        return parsed != self.share.router and any(parsed in part for part in self.share.ranges)


class MachineShare(WireValue):
    """The `places` of a machine by the keys of their segments, and since when it is a member.

    `led` says where the lookups of running containers were led after their start, by the ids of the containers.
    A machine that has `left` keeps its part while containers run that have the router as their name server.
    """

    since: float
    member_id: str = ""
    left: bool = False
    places: dict[str, SegmentShare] = {}
    led: dict[str, str] = {}


class MachineShareStore:
    """Keeps a file for each deployment. `home` is DMS_HOME. Those who write take turns."""

    def __init__(self, home: Path) -> None:
        self._folder = home / "work" / "subnets"

    def find_active(self, deployment_id: str) -> MachineShare | None:
        """Return the machine's part; None if it is no member."""
        part = self.find_stored(deployment_id)
        return part if part and not part.left else None

    def find_stored(self, deployment_id: str) -> MachineShare | None:
        """Return the machine's part, also if it has left."""
        with suppress(FileNotFoundError, ValidationError):
            return MachineShare.model_validate_json((self._folder / deployment_id).read_bytes())
        return None

    def find_segment_share(self, deployment_id: str, key: str) -> SegmentShare | None:
        """Return the machine's place in one segment."""
        part = self.find_active(deployment_id)
        return part.places.get(key) if part else None

    def store(self, deployment_id: str, part: MachineShare) -> None:
        """Replace the machine's part."""
        if part == self.find_stored(deployment_id):
            return
        try:
            self._folder.mkdir(parents=True, exist_ok=True)
            write_atomically(self._folder / deployment_id, part.model_dump_json())
        except OSError as error:
            detail = f"the machine could not store its part of the private network: {error}"
            raise ExecutorError(Cause.START_FAILED, detail, transient=True) from error

    def drop(self, deployment_id: str) -> None:
        """Forget a deployment."""
        (self._folder / deployment_id).unlink(missing_ok=True)

    def list_deployments(self) -> list[str]:
        """Return the deployments of which the machine has a part."""
        return sorted(file.name for file in self._folder.glob("*") if not file.suffix)


@dataclass(slots=True)
class AddressAssignment:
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
    entries: list[AddressAssignment] = field(default_factory=list)
    fixed: list[str] = field(default_factory=list)  # only the containers that ask for them get these

    def find_by_holder(self, holder: str) -> AddressAssignment | None:
        """Return the address of an instance or a load balancer."""
        return next((entry for entry in self.entries if entry.holder == holder), None)

    def list_named(self, key: str) -> list[AddressAssignment]:
        """Return the addresses to which some names have led, the latest last."""
        matching = (
            entry for entry in self.entries if key and entry.key == key and entry.named_at is not None
        )
        return sorted(matching, key=lambda entry: entry.named_at or 0)

    def assign_address(
        self, holder: str, key: str, used: Collection[str], now: float, place: SegmentShare | None = None
    ) -> AddressAssignment | None:
        """Return the address of a container that is about to start; None if the engine has to choose.

        `used` are the addresses of other running containers. While one of them has the names, the new one goes without.
        Otherwise it gets the address to which the names have led last. With a `place`, other machines have all
        addresses that are not in it.
        """

        def may_have(address: str) -> bool:
            return address not in self.fixed and (place is None or place.has_address(address))

        if (own := self.find_by_holder(holder)) and own.address not in used and may_have(own.address):
            return own
        if own:
            own.holder = ""
        before = self.list_named(key)
        rival = any(entry.address in used for entry in before)
        if before and not rival and may_have(before[-1].address):
            before[-1].holder = holder
            return before[-1]
        if free := self._find_free_address({*used, *self.fixed}, now, place):
            self._add_entry(AddressAssignment(holder, key, free, None if rival else now, now))
        return self.find_by_holder(holder)

    def assign_fixed_address(self, holder: str, key: str, address: str, now: float) -> AddressAssignment:
        """Give a container its fixed address, to whatever names that has led before."""
        own = self.find_by_holder(holder)
        if own is None or own.address != address:
            self._add_entry(own := AddressAssignment(holder, key, address, now, now))
        return own

    def _find_free_address(self, barred: Collection[str], now: float, place: SegmentShare | None) -> str:
        """Return an address that has led nowhere. In a full range, return the one that was given out first."""
        assigned = {entry.address for entry in self.entries}
        if place:
            # A share is small, and an address of the engine's choice would be of no use.
            addresses, former = (
                place.iter_addresses(),
                [entry for entry in self.entries if place.has_address(entry.address)],
            )
        else:
            addresses = map(str, IPv4Network(self.range).hosts() if self.range else ())
            former = [entry for entry in self.entries if now - entry.taken_at >= NEW_S]
        former.sort(key=lambda entry: entry.taken_at)
        choices = chain(
            (address for address in addresses if address not in assigned), (entry.address for entry in former)
        )
        return next((address for address in choices if address not in barred), "")

    def _add_entry(self, entry: AddressAssignment) -> None:
        if own := self.find_by_holder(entry.holder):
            own.holder = ""
        self.entries = [*(existing for existing in self.entries if existing.address != entry.address), entry]

    def prune(self, live: Collection[str], started: Iterable[tuple[str, float]], now: float) -> None:
        """Forget the addresses that no `live` holder has, and that no running container is likely to know.

        `started` has the key and the time of each running container.
        """
        kept = {
            entry.address for entry in self.entries if entry.holder in live or now - entry.taken_at < NEW_S
        }
        running = list(started)
        for key in {entry.key for entry in self.entries}:
            named, times = self.list_named(key), [at for other, at in running if other != key]
            kept.update(entry.address for entry in named[-(LATEST if times else 1) :])
            for at in times:
                later = sum((entry.named_at or 0) <= at for entry in named)
                kept.update(entry.address for entry in named[max(0, later - 1) : later + 1])
        self.entries = [entry for entry in self.entries if entry.address in kept]


class AddressPools:
    """Keeps a file for each network in `folder`. Its name begins with the id of the deployment."""

    def __init__(self, folder: Path, lock: Path) -> None:
        self._folder = folder
        self._lock = lock

    def read(self, name: str) -> AddressPool:
        """Return an address pool, or an empty one."""
        try:
            stored = json.loads((self._folder / name).read_text())
        except FileNotFoundError, ValueError:
            return AddressPool()
        entries = [AddressAssignment(**fields) for fields in stored["entries"]]
        return AddressPool(stored["network"], stored["range"], entries, stored.get("fixed", []))

    @contextmanager
    def edit(self, name: str) -> Iterator[AddressPool]:
        """Store what the block changes. Other threads and processes wait meanwhile."""
        with hold_file_lock(self._lock):
            pool = self.read(name)
            before = asdict(pool)
            yield pool
            if asdict(pool) != before:
                self._folder.mkdir(parents=True, exist_ok=True)
                write_atomically(self._folder / name, json.dumps(asdict(pool)))

    def drop(self, deployment_id: str) -> None:
        """Forget a deployment that has ended."""
        for file in (self._folder / deployment_id, *self._folder.glob(f"{deployment_id}.*")):
            file.unlink(missing_ok=True)
