"""Gives chunks of files to a worker node of this site. This host node gets them from the other site if need be."""

import threading
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from django.conf import settings

from deployments.models import Allocation
from node.selectors import local_node
from workers.datasets.copies import prepare_dataset_store
from workers.uploads.inputs import fetch_bundle_and_run, find_chunk_source
from workers.uploads.store import BundleStore

# While one thread fetches a bundle from another site, others that need it wait.
FETCH_LOCK = threading.Lock()


def stream_bundle_chunks(
    allocation: Allocation, digest: str, chunks: Iterable[str], stopped: Callable[[], bool]
) -> Iterator[bytes]:
    """Yield these chunks of a bundle that the allocation mounts."""
    store: BundleStore
    if any(file.digest == digest for file in allocation.workload.datasets):
        store = prepare_dataset_store(allocation, digest)
    else:
        store = BundleStore.for_bundle(
            settings.DMS_HOME.root, allocation.storage_owner_key, digest, local_node().identity.did
        )
    source = find_chunk_source(allocation)
    for chunk in chunks:
        read = partial(store.read, chunk)
        if source is None:
            data = read()
        else:
            with FETCH_LOCK:
                data = fetch_bundle_and_run(
                    store, digest, source, read, stopped=stopped, allocation=allocation
                )
        yield data
