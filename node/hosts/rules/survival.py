"""Whether a site would outlive the loss of each of its machines, and if not, why."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from capabilities.rules.product import DMS

# etcd needs a majority of its members, and synchronous replication a standby.
HOSTS_FOR_DATABASE: Final = 3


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
