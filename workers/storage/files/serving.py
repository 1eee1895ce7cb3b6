"""Gives chunks of files to a worker node of this site. This host node gets them from the other site if need be."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from django.conf import settings

from deployments.models import Allocation
from node.selectors import local_node
from workers.storage.dataset.copies import store_for
from workers.storage.files.fetching import obtain, source_of
from workers.storage.files.store import Store

# While one thread fetches a bundle from another site, others that need it wait.
FETCHES = threading.Lock()


def chunks_for(
    allocation: Allocation, digest: str, chunks: Iterable[str], stopped: Callable[[], bool]
) -> Iterator[bytes]:
    """Yield these chunks of a bundle that the allocation mounts."""
    store: Store
    if any(file.digest == digest for file in allocation.workload.datasets):
        store = store_for(allocation, digest)
    else:
        store = Store.having(
            settings.DMS_HOME.root, allocation.storage_owner_key, digest, local_node().identity.did
        )
    source = source_of(allocation)
    for chunk in chunks:
        read = partial(store.read, chunk)
        if source is None:
            data = read()
        else:
            with FETCHES:
                data = obtain(store, digest, source, read, stopped=stopped)
        yield data
