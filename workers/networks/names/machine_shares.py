"""Remembers this machine's part of each deployment that has a router here. A start reads it, and needs no plan."""

from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

from pydantic import ValidationError

from capabilities.rules.atomic_files import write_atomically
from deployments.networks.rules.wire import AddressShare, WireValue
from workers.executors.base import Cause, ExecutorError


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
