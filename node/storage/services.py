"""Chooses the site's storage, and drops files from it. A worker moves and deletes the objects."""

import json
import secrets
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final

from django.conf import settings
from django.db import transaction
from django.db.models import QuerySet

from capabilities.key.custody import seal_secret
from node.backups.rules import RepositoryLocation, build_backup_setting_refusal
from node.outside import OUTSIDE
from node.storage.models import SiteStorage, StoredFile
from node.storage.rules import StorageKind, StorageLocation, parse_storage_address
from node.storage.selectors import (
    PURPOSE,
    get_storage_marker_path,
    is_storage_in_use,
    list_stored_files,
    unseal_storage_credentials,
)
from node.wake import NETWORK_QUEUE, enqueue_on_commit

TEND: Final = "workers.tasks.storage.tend"


def configure_site_storage(
    address: str, *, access_key: str = "", secret_key: str = "", region: str = "", abandon: bool = False
) -> None:
    """Let new files go to an address, which is tried first, and have a worker move the others there.

    With `abandon`, the site forgets every other storage, and loses the files that only those have.
    """
    place = parse_storage_address(address.strip())
    credentials = {
        "access_key": access_key.strip(),
        "secret_key": secret_key.strip(),
        "region": region.strip(),
    }
    row = None if place.kind is StorageKind.HOME else _verify_storage(place, credentials)
    if row is not None:
        get_storage_marker_path().parent.mkdir(mode=0o700, exist_ok=True)
        get_storage_marker_path().touch()
    with transaction.atomic():
        others = SiteStorage.objects.exclude(address=place.address)
        others.update(current=False, filled=False, progress="", fault="")
        if abandon:
            StoredFile.objects.filter(storage__in=others).delete()
            others.delete()
        if row is not None:
            row.filled = row.filled and row.current and not abandon
            row.current, row.progress, row.fault = True, "", ""
            row.save()
        enqueue_on_commit(TEND, queue=NETWORK_QUEUE)


def _verify_storage(place: StorageLocation, credentials: dict[str, str]) -> SiteStorage:
    """Return the unsaved row of a place that takes files. Only a known address keeps its stored credentials."""
    if place.kind is StorageKind.FOLDER and Path(place.path).resolve().is_relative_to(
        settings.DMS_HOME.root.resolve()
    ):
        raise build_backup_setting_refusal(
            "address", "the folder is in the site's home, and would be lost with it", "choose another disk"
        )
    row = SiteStorage.objects.filter(address=place.address).first()
    location = unseal_storage_credentials(row) if row else RepositoryLocation(place.address, "")
    if place.kind is StorageKind.S3:
        location = replace(location, **{name: value for name, value in credentials.items() if value})
        location.validate_s3()
    row = row or SiteStorage(address=place.address, folder=f"dms-{secrets.token_hex(6)}")
    row.sealed = seal_secret(json.dumps(asdict(location)).encode(), PURPOSE)
    assert OUTSIDE.storage_try is not None
    OUTSIDE.storage_try(row)
    return row


def drop_stored_files(rows: QuerySet[StoredFile]) -> int:
    """Make files unreadable at once, also while the storage is away; return their number."""
    return rows.update(state=StoredFile.State.DROPPED)


def drop_stored_group(group: str) -> None:
    """Drop all files of a group, if the site has a storage."""
    if is_storage_in_use():
        drop_stored_files(list_stored_files(group))
