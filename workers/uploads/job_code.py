"""Lets the code of jobs outlast their uploads."""

from contextlib import suppress

from deployments.code.rules.retention import derive_lasting_digest, select_lasting_entries
from deployments.formats.entries import InvalidBundleError
from node.workers.rules import is_on_worker_node
from workers.uploads.store import BundleStore, MissingChunkError


def protect_job_code(store: BundleStore, uploads: set[str]) -> set[str]:
    """Give the code in these uploads its own place in a store, and return the digests that a cleanup has to keep."""
    # A worker node has only a copy of what the host keeps.
    present = set[str]() if is_on_worker_node() else set(store.list_bundle_digests())
    if stored := store.site_storage:
        present.update(stored.load_bundle_use_times())
    for digest in uploads & present:
        if not store.is_complete(lasting := derive_lasting_digest(digest)):
            with suppress(MissingChunkError, InvalidBundleError):  # the upload is incomplete
                store.commit_selection(lasting, digest, select_lasting_entries(store.read_entries(digest)))
    return set(map(derive_lasting_digest, uploads))
