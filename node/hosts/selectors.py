"""Reads of the hosts, of their leader, and of what the site depends on."""

from collections.abc import Iterator
from datetime import datetime
from urllib.parse import urlsplit

from django.conf import settings
from django.db import connection

from capabilities.rules.product import DMS
from node.backups.rules import RepositoryKind, parse_repository_address
from node.hosts.rules import (
    DatabaseTopology,
    HostFacts,
    HostLossRisk,
    SiteDependency,
    list_host_loss_risks,
)
from node.models import BackupRepository, Host, Leadership, Node
from node.outside import OUTSIDE
from node.selectors import host_node
from node.storage.selectors import load_storage_location
from node.workers.selectors import WITHOUT_WORKER, compute_node_state

# Every role may count the standbys, and read the setting.
REPLICATION = """
SELECT coalesce(host(inet_server_addr()), ''), (SELECT count(*) FROM pg_stat_replication),
    current_setting('synchronous_standby_names') <> '' AND current_setting('synchronous_commit') NOT IN ('off', 'local')
"""


def get_leader_node() -> Node:
    """Return the node whose machine acts for the site: the leader, or the only host."""
    leaders = Node.objects.select_related("identity").filter(peer_id__in=Leadership.objects.values("holder"))
    return leaders.first() or host_node()


def list_hosts() -> list[Host]:
    """Return the hosts by name; none for a site that has never had a second one."""
    return list(Host.objects.select_related("node__onboarding").order_by("node__name"))


def list_host_urls() -> list[str]:
    """Return the address at which the site would answer under each host."""
    return list(Host.objects.order_by("node__created_at").values_list("url", flat=True))


def is_host_present(host: Host, now: datetime) -> bool:
    """Say whether the host's worker runs."""
    return compute_node_state(host.node, now) not in WITHOUT_WORKER


def compute_risks_by_host(site_hosts: list[Host], now: datetime) -> dict[str, list[HostLossRisk]]:
    """Return, by the name of each host, why the site would not outlive its loss."""
    if not site_hosts:
        return {}
    facts = [
        HostFacts(host.node.name, _resolve_address(host.address), is_host_present(host, now))
        for host in site_hosts
    ]
    database, dependencies = _read_database_topology(), list(_list_dependencies())
    return {host.name: list_host_loss_risks(host, facts, database, dependencies) for host in facts}


def _read_database_topology() -> DatabaseTopology:
    with connection.cursor() as cursor:
        cursor.execute(REPLICATION)
        primary, standbys, synchronous = cursor.fetchone()
    hostnames = str(connection.settings_dict["HOST"]).split(",")
    return DatabaseTopology(frozenset(map(_resolve_address, hostnames)), primary, standbys, synchronous)


def _list_dependencies() -> Iterator[SiteDependency]:
    yield _build_storage_dependency()
    if not Leadership.objects.exclude(broker="").exists():
        yield _build_server_dependency(
            "Redis", "leave out REDIS_URL, and set DMS_BROKER_LISTEN", settings.REDIS_URL
        )
    for text in BackupRepository.objects.values_list("address", flat=True):
        what, hint = "the repository of the backups", f"choose another machine with {DMS} site backups set"
        address = parse_repository_address(text)
        if address.kind is RepositoryKind.FOLDER:
            yield SiteDependency(what, hint, on_own_disk=not OUTSIDE.is_shared_folder(address.path))
        else:
            yield SiteDependency(what, hint, frozenset({_resolve_address(address.host)}))


def _build_storage_dependency() -> SiteDependency:
    what, place = "the storage of uploads, results and logs", load_storage_location()
    hint = f"move it to S3 or a shared folder with {DMS} site storage"
    if place.moving:
        return SiteDependency(what, f"wait for the end of its move: {DMS} site storage", on_own_disk=True)
    if place.endpoint:
        return _build_server_dependency(what, hint, place.endpoint)
    return SiteDependency(what, hint, on_own_disk=not (place.path and OUTSIDE.is_shared_folder(place.path)))


def _build_server_dependency(what: str, hint: str, url: str) -> SiteDependency:
    return SiteDependency(what, hint, frozenset({_resolve_address(urlsplit(url).hostname or "")}))


def _resolve_address(host: str) -> str:
    return OUTSIDE.address_of(host)
