"""Deletes uploaded files that no deployment uses any more."""

from __future__ import annotations

import time

from django.conf import settings

from capabilities.rules.numbers import NUMBERS
from deployments.storage.files.services import files_in_use, files_kept
from node.selectors import local_node
from workers.images.cleaning import bytes_lacking
from workers.storage.files.store import Store, stores

_due = 0.0


def clean_if_due() -> None:
    """Clean all stores on this machine, from time to time."""
    global _due
    if time.monotonic() < _due:
        return
    _due = time.monotonic() + NUMBERS.files_clean_s
    if found := [Store(folder) for folder in stores(settings.DMS_HOME.root)]:
        used, kept = files_in_use(), files_kept()
        for store in found:
            store.clean(used | kept, NUMBERS.files_kept_s)
            if kept - used and _is_short(store):
                store.clean(used, NUMBERS.files_kept_s)


def _is_short(store: Store) -> bool:
    """Say whether the files of earlier versions have to give way: half of the owner's limit is used, or the disk."""
    return store.size > NUMBERS.files_of_owner_max_bytes // 2 or bytes_lacking(local_node()) > 0
