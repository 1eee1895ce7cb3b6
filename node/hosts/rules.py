"""The lease of a site's leader, and whether the site would outlive the loss of each of its machines.

The leader raises the counter of one row. It may act for `lead_s` after a committed renewal began. Another host takes
the row when the counter has stood still for `takeover_s`, which is longer. Each counts on its own clock, so no clocks
are compared. This holds only if the database loses no committed write.
"""

import os
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS

# The supervisor gives it to the leader's processes.
TERM_VARIABLE: Final = "DMS_TERM"
# The first half of the key of an advisory lock, whose second half is a term.
LOCK_CLASS: Final = 0x646D73
MARK_SESSION: Final = f"SELECT pg_advisory_lock_shared({LOCK_CLASS}, %s::integer)"
IS_TERM: Final = "SELECT 1 FROM node_leadership WHERE term = %s"
# After an outage of the database, the leader gets so many looks of the others to renew its lease first.
MIN_POLLS_BEFORE_TAKEOVER: Final = 3

# etcd needs a majority of its members, and synchronous replication a standby.
HOSTS_FOR_DATABASE: Final = 3


def read_boot_clock_s() -> float:
    """Return the seconds since this machine's start, including time in suspension. Leases count on this clock."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def get_own_leader_term() -> int:
    """Return the term in which this process acts for a site with several hosts; 0 in any other process."""
    return int(os.environ.get(TERM_VARIABLE) or 0)


@dataclass(frozen=True, slots=True)
class LeaderLease:
    """The row, as a machine has read it. `holder` and `successor` are peer ids; `broker` is `HOST:PORT`."""

    term: int
    counter: int
    holder: str
    successor: str = ""
    released: bool = False
    url: str = ""
    broker: str = ""


class LeaderCandidate:
    """A host that does not lead. It follows the row, and says when it may take it."""

    def __init__(self, peer_id: str) -> None:
        self._peer_id = peer_id
        self._seen: tuple[int, int] | None = None
        self._still_since_s = 0.0
        self._polls = 0

    def record_failed_poll(self) -> None:
        """Note that the database has not answered."""
        self._polls = 0

    def can_take_lease(self, lease: LeaderLease, at_s: float) -> bool:
        """Note a look at the row that has ended at `at_s`, and say whether this host may lead."""
        first = self._seen is None
        if self._seen != (lease.term, lease.counter):
            self._seen, self._still_since_s = (lease.term, lease.counter), at_s
        self._polls += 1
        if lease.released and lease.successor in ("", self._peer_id):
            return True
        # The lock of its home shows that the processes of its own last term have ended.
        if first and lease.holder == self._peer_id and not lease.released:
            return True
        return self._polls >= MIN_POLLS_BEFORE_TAKEOVER and at_s - self._still_since_s >= NUMBERS.takeover_s


@dataclass(frozen=True, slots=True)
class HostFacts:
    """A host: its name, its address, and whether its worker runs."""

    name: str
    address: str
    present: bool


@dataclass(frozen=True, slots=True)
class DatabaseTopology:
    """The addresses in DATABASE_URL, that of the primary, and how the primary replicates."""

    addresses: frozenset[str]
    primary: str
    standbys: int
    synchronous: bool


@dataclass(frozen=True, slots=True)
class SiteDependency:
    """Something that the site needs, such as its storage, and the addresses of its server.

    With `on_own_disk`, it is a folder that each host has for itself.
    """

    what: str
    hint: str
    addresses: frozenset[str] = frozenset()
    on_own_disk: bool = False


@dataclass(frozen=True, slots=True)
class HostLossRisk:
    """A reason why the site would not outlive a machine, and its remedy."""

    text: str
    hint: str


def list_host_loss_risks(
    lost: HostFacts,
    hosts: Sequence[HostFacts],
    database: DatabaseTopology,
    dependencies: Sequence[SiteDependency],
) -> list[HostLossRisk]:
    """Return what would stop the site, or lose its data, if the host `lost` were gone."""
    others = [host for host in hosts if host != lost and host.present]
    risks = list(_list_database_risks(lost, hosts, others, database))
    if not others:
        risks.insert(
            0,
            HostLossRisk(
                "no other host runs", f"start another one, or add one with {DMS} machines invite --host"
            ),
        )
    for dependency in dependencies:
        if dependency.on_own_disk:
            risks.append(HostLossRisk(f"{dependency.what} is on the own disk of the leader", dependency.hint))
        elif dependency.addresses == {lost.address}:
            risks.append(HostLossRisk(f"{dependency.what} is on this machine", dependency.hint))
    return risks


def _list_database_risks(
    lost: HostFacts, hosts: Sequence[HostFacts], others: Sequence[HostFacts], database: DatabaseTopology
) -> Iterator[HostLossRisk]:
    # A database on other machines, such as a managed one, does not depend on any host.
    if not any(host.address in {*database.addresses, database.primary} for host in hosts):
        return
    if database.addresses == {lost.address}:
        yield HostLossRisk("DATABASE_URL names only this machine", "name each server of the database there")
    elif database.primary == lost.address and not database.standbys:
        yield HostLossRisk(
            "it has the database, which has no standby", "start the other servers of the database"
        )
    elif database.primary == lost.address and not database.synchronous:
        yield HostLossRisk(
            "the database replicates asynchronously, so its newest writes would be lost",
            "set synchronous_mode and synchronous_mode_strict in Patroni",
        )
    if len(database.addresses) > 1 and len(others) == 1:
        count = (
            "the site has two hosts only" if len(hosts) < HOSTS_FOR_DATABASE else "only one other host runs"
        )
        yield HostLossRisk(f"{count}, and one server of the database accepts no writes", "run three hosts")
