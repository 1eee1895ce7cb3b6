"""Reads of the hosts, of their leader, and of what the site depends on."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from urllib.parse import urlsplit

from django.conf import settings
from django.db import connection

from capabilities.rules.product import DMS
from node.backup.rules.location import Kind, address_of
from node.hosts.rules.survival import Database, Dependency, HostFacts, Risk, risks_of
from node.models import BackupRepository, Host, Leadership, Node
from node.outside import OUTSIDE
from node.selectors import host_node
from node.storage.selectors import storage_place
from node.workers.selectors import WITHOUT_WORKER, node_state

# Every role may count the standbys, and read the setting.
REPLICATION = """
SELECT coalesce(host(inet_server_addr()), ''), (SELECT count(*) FROM pg_stat_replication),
    current_setting('synchronous_standby_names') <> '' AND current_setting('synchronous_commit') NOT IN ('off', 'local')
"""


def leader_node() -> Node:
    """Return the node whose machine acts for the site: the leader, or the only host."""
    leaders = Node.objects.select_related("identity").filter(peer_id__in=Leadership.objects.values("holder"))
    return leaders.first() or host_node()


def hosts() -> list[Host]:
    """Return the hosts by name; none for a site that has never had a second one."""
    return list(Host.objects.select_related("node__onboarding").order_by("node__name"))


def host_urls() -> list[str]:
    """Return the address at which the site would answer under each host."""
    return list(Host.objects.order_by("node__created_at").values_list("url", flat=True))


def is_present(host: Host, now: datetime) -> bool:
    """Say whether the host's worker runs."""
    return node_state(host.node, now) not in WITHOUT_WORKER


def risks_by_host(listed: list[Host], now: datetime) -> dict[str, list[Risk]]:
    """Return, by the name of each host, why the site would not outlive its loss."""
    if not listed:
        return {}
    facts = [HostFacts(host.node.name, _address(host.address), is_present(host, now)) for host in listed]
    database, dependencies = _database(), list(_dependencies())
    return {host.name: risks_of(host, facts, database, dependencies) for host in facts}


def _database() -> Database:
    with connection.cursor() as cursor:
        cursor.execute(REPLICATION)
        primary, standbys, synchronous = cursor.fetchone()
    named = str(connection.settings_dict["HOST"]).split(",")
    return Database(frozenset(map(_address, named)), primary, standbys, synchronous)


def _dependencies() -> Iterator[Dependency]:
    yield _storage()
    if not Leadership.objects.exclude(broker="").exists():
        yield _server("Redis", "leave out REDIS_URL, and set DMS_BROKER_LISTEN", settings.REDIS_URL)
    for text in BackupRepository.objects.values_list("address", flat=True):
        what, hint = "the repository of the backups", f"choose another machine with {DMS} backups set"
        address = address_of(text)
        if address.kind is Kind.FOLDER:
            yield Dependency(what, hint, on_own_disk=not OUTSIDE.is_shared_folder(address.path))
        else:
            yield Dependency(what, hint, frozenset({_address(address.host)}))


def _storage() -> Dependency:
    what, place = "the storage of uploads, results and logs", storage_place()
    hint = f"move it to S3 or a shared folder with {DMS} site storage"
    if place.moving:
        return Dependency(what, f"wait for the end of its move: {DMS} site storage", on_own_disk=True)
    if place.endpoint:
        return _server(what, hint, place.endpoint)
    return Dependency(what, hint, on_own_disk=not (place.path and OUTSIDE.is_shared_folder(place.path)))


def _server(what: str, hint: str, url: str) -> Dependency:
    return Dependency(what, hint, frozenset({_address(urlsplit(url).hostname or "")}))


def _address(host: str) -> str:
    return OUTSIDE.address_of(host)
