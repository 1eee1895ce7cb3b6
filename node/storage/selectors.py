"""Reads where the site's storage is, and which files it has."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Final

from django.conf import settings
from django.db.models import QuerySet

from capabilities.key.custody import unseal_secret
from node.backups.rules import RepositoryLocation
from node.storage.models import SiteStorage, StoredFile
from node.storage.rules import HOME, StorageLocation, parse_storage_address
from node.workers.rules import is_on_worker_node

PURPOSE: Final = b"site storage"
_had_none = False


def load_storage_location() -> StorageLocation:
    """Return where new files of the site go, and whether a move there is unfinished. Every node may ask."""
    rows = list(SiteStorage.objects.values_list("address", "current", "filled"))
    address = next((address for address, current, _ in rows if current), HOME)
    return replace(
        parse_storage_address(address), moving=not all(current and filled for _, current, filled in rows)
    )


def get_storage_marker_path() -> Path:
    """Return the file that tells the running processes of this home that the site has got a storage."""
    path: Path = settings.DMS_HOME.path("run", "storage")
    return path


def is_storage_in_use() -> bool:
    """Say whether this process works with a storage, also with one that the site is leaving.

    A site without one pays a single query in each process: whoever sets one makes the mark first.
    """
    global _had_none
    if is_on_worker_node() or (_had_none and not get_storage_marker_path().exists()):
        return False
    in_use = SiteStorage.objects.exists()
    _had_none = not in_use
    return in_use


def find_current_storage() -> SiteStorage | None:
    """Return the storage to which this process writes; None if new files stay in the home."""
    return SiteStorage.objects.filter(current=True).first() if is_storage_in_use() else None


def unseal_storage_credentials(row: SiteStorage) -> RepositoryLocation:
    """Return the address of a storage with its credentials. A worker node cannot."""
    return RepositoryLocation(**json.loads(unseal_secret(bytes(row.sealed), PURPOSE)))


def list_stored_files(group: str | None = None) -> QuerySet[StoredFile]:
    """Return the files that can be read, or those of a group. Of two with one name, the later one counts."""
    rows = StoredFile.objects.filter(state=StoredFile.State.STORED).order_by("modified_ns", "pk")
    return rows if group is None else rows.filter(group=group)


def list_stored_groups(prefix: str) -> set[str]:
    """Return the groups of one kind that have files."""
    rows = list_stored_files().filter(group__startswith=f"{prefix}/").order_by()
    return set(rows.values_list("group", flat=True).distinct())
