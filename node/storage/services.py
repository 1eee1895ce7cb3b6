"""Chooses the site's storage, and drops files from it. A worker moves and deletes the objects."""

from __future__ import annotations

import json
import secrets
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final

from django.conf import settings
from django.db import transaction
from django.db.models import QuerySet

from capabilities.key.custody import seal_secret
from node.backup.rules.location import Location, invalid
from node.outside import OUTSIDE
from node.storage.models import SiteStorage, StoredFile
from node.storage.rules import Kind, Place, place_of
from node.storage.selectors import PURPOSE, location_of, storage_in_use, storage_mark, stored_files
from node.wake import NETWORK, wake

TEND: Final = "workers.tasks.storage.tend"


def storage_set(
    address: str, *, access_key: str = "", secret_key: str = "", region: str = "", abandon: bool = False
) -> None:
    """Let new files go to an address, which is tried first, and have a worker move the others there.

    With `abandon`, the site forgets every other storage, and loses the files that only those have.
    """
    place = place_of(address.strip())
    given = {"access_key": access_key.strip(), "secret_key": secret_key.strip(), "region": region.strip()}
    row = None if place.kind is Kind.HOME else _tried(place, given)
    if row is not None:
        storage_mark().parent.mkdir(mode=0o700, exist_ok=True)
        storage_mark().touch()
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
        wake(TEND, queue=NETWORK)


def _tried(place: Place, given: dict[str, str]) -> SiteStorage:
    """Return the unsaved row of a place that takes files. Only a known address keeps its stored credentials."""
    if place.kind is Kind.FOLDER and Path(place.path).resolve().is_relative_to(
        settings.DMS_HOME.root.resolve()
    ):
        raise invalid(
            "address", "the folder is in the site's home, and would be lost with it", "choose another disk"
        )
    row = SiteStorage.objects.filter(address=place.address).first()
    location = location_of(row) if row else Location(place.address, "")
    if place.kind is Kind.S3:
        location = replace(location, **{name: value for name, value in given.items() if value})
        location.check_s3()
    row = row or SiteStorage(address=place.address, folder=f"dms-{secrets.token_hex(6)}")
    row.sealed = seal_secret(json.dumps(asdict(location)).encode(), PURPOSE)
    assert OUTSIDE.storage_try is not None
    OUTSIDE.storage_try(row)
    return row


def files_drop(rows: QuerySet[StoredFile]) -> int:
    """Make files unreadable at once, also while the storage is away; return their number."""
    return rows.update(state=StoredFile.State.DROPPED)


def group_drop(group: str) -> None:
    """Drop all files of a group, if the site has a storage."""
    if storage_in_use():
        files_drop(stored_files(group))
