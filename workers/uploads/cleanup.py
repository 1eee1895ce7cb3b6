"""Deletes uploaded files that no deployment uses any more."""

import time

from django.conf import settings

from capabilities.config.numbers import NUMBERS
from deployments.code.uploads import list_job_upload_digests
from deployments.uploads.services import list_file_digests_in_use, list_rollback_file_digests
from node.selectors import local_node
from node.storage.rules import UPLOADS
from node.storage.selectors import is_storage_in_use, list_stored_groups
from workers.caches.results import ResultsCache
from workers.images.maintenance import compute_disk_shortfall
from workers.storage.chunks import get_group_cache_folder
from workers.uploads.job_code import protect_job_code
from workers.uploads.store import BundleStore, list_store_folders

_due = 0.0


def clean_file_stores_if_due() -> None:
    """Clean all stores on this machine and in the site's storage, from time to time."""
    global _due
    if time.monotonic() < _due:
        return
    _due = time.monotonic() + NUMBERS.files_clean_s
    folders = set(list_store_folders(settings.DMS_HOME.root))
    if is_storage_in_use():
        folders.update(map(get_group_cache_folder, list_stored_groups(UPLOADS)))
    if folders:
        used, kept = list_file_digests_in_use(), list_rollback_file_digests()
        job_uploads = list_job_upload_digests()
        for store in map(BundleStore, folders):
            code = protect_job_code(store, job_uploads)
            store.discard_transient_bundles(used | kept, time.time() - NUMBERS.files_clean_s)
            store.clean(used | kept | code, NUMBERS.files_kept_s)
            ResultsCache.beside(store).drop_unused(store)
            if kept - used and _is_short_of_space(store):
                store.clean(used | code, NUMBERS.files_kept_s)


def _is_short_of_space(store: BundleStore) -> bool:
    """Say whether the files of earlier versions have to give way: half of the owner's limit is used, or the disk."""
    return store.size > NUMBERS.files_of_owner_max_bytes // 2 or compute_disk_shortfall(local_node()) > 0
