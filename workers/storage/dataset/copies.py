"""The copies of datasets on this machine: where a start finds one, and when it goes."""

from __future__ import annotations

import shutil
import time
from datetime import timedelta

from django.conf import settings
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.models import Allocation, DatasetCopy
from deployments.spec.formats.bundle import COPIES_VOLUME
from deployments.storage.dataset.selectors import list_mounted_digests
from deployments.storage.dataset.services import record_dataset_copies
from node.models import Node, Volume
from node.selectors import host_node, local_node
from node.workers.rules import is_on_worker_node
from workers.images.cleaning import bytes_lacking
from workers.storage.dataset.store import DatasetStore, original_of
from workers.storage.files.store import INDEX


def store_for(allocation: Allocation, digest: str) -> DatasetStore:
    """Return the store in which this machine has a version that an allocation mounts, or is to fetch it."""
    site = allocation.deployment.site
    if not (site or is_on_worker_node()):
        return original_of(digest)
    record_dataset_copies([local_node()], digest, timezone.now(), site)
    # By this folder, `copies_clean` also finds a fetch that was stopped half way.
    (store := _store(site)).place(digest).mkdir(mode=0o700, parents=True, exist_ok=True)
    return store


def _store(site: str) -> DatasetStore:
    return DatasetStore.copies(site or host_node().identity.did)


def copies_clean(node: Node) -> None:
    """Delete the copies that nothing mounts, if they are withdrawn or long unused, or if the node lacks room."""
    folders = list((settings.DMS_HOME.root / "work" / "volumes").glob(f"*/{COPIES_VOLUME}"))
    if not folders:
        return
    # A start notes its copy before it looks at it. So it is read in the other order here.
    looked_at = time.time()
    present = [(store, store.digests()) for store in map(DatasetStore, folders)]
    mounted, rows = list_mounted_digests(), DatasetCopy.objects.filter(node=node)
    unused = rows.exclude(digest__in=mounted)
    unused.filter(used_at__lt=timezone.now() - timedelta(seconds=NUMBERS.files_kept_s)).delete()
    if (oldest := unused.order_by("used_at").first()) and bytes_lacking(node) > 0:
        oldest.delete()  # one at a time: the next look knows how much that has freed
    kept = {(_store(site).root, digest) for site, digest in rows.values_list("site", "digest")}
    for store, digests in present:
        going = [digest for digest in digests if digest not in mounted and (store.root, digest) not in kept]
        begun = {digest for digest in digests if not (store.place(digest) / INDEX).exists()}
        if not begun.issubset(going):  # nothing says whose their chunks are, so they go together
            going = [digest for digest in going if digest not in begun]
        for digest in going:
            store.drop(digest)
        if begun.intersection(going):
            store.clean(store.digests(), time.time() - looked_at)
        if len(going) == len(digests) and all(root != store.root for root, _ in kept):
            shutil.rmtree(store.root, ignore_errors=True)
        elif going:
            Volume.objects.filter(node=node, name=COPIES_VOLUME).update(measured_at=None)
