"""The copies of datasets on this machine: where a start finds one, and when it goes."""

import shutil
import time
from datetime import timedelta

from django.conf import settings
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.datasets.selectors import list_mounted_digests
from deployments.datasets.services import record_dataset_copies
from deployments.formats.bundle import COPIES_VOLUME
from deployments.models import Allocation, DatasetCopy
from node.models import Node, Volume
from node.selectors import host_node, local_node
from node.workers.rules import is_on_worker_node
from workers.datasets.store import DatasetStore, require_original_store
from workers.images.maintenance import compute_disk_shortfall
from workers.uploads.store import INDEX


def prepare_dataset_store(allocation: Allocation, digest: str) -> DatasetStore:
    """Return the store in which this machine has a version that an allocation mounts, or is to fetch it."""
    site = allocation.deployment.site
    if not (site or is_on_worker_node()):
        return require_original_store(digest)
    record_dataset_copies([local_node()], digest, timezone.now(), site)
    # By this folder, `clean_dataset_copies` also finds a fetch that was stopped half way.
    (store := get_copy_store(site)).get_bundle_folder(digest).mkdir(mode=0o700, parents=True, exist_ok=True)
    return store


def get_copy_store(site: str) -> DatasetStore:
    """Return the store of this machine's copies for a site; an empty DID means this site."""
    return DatasetStore.for_copies(site or host_node().identity.did)


def clean_dataset_copies(node: Node) -> None:
    """Delete the copies that nothing mounts, if they are withdrawn or long unused, or if the node lacks room."""
    folders = list((settings.DMS_HOME.root / "work" / "volumes").glob(f"*/{COPIES_VOLUME}"))
    if not folders:
        return
    # A start notes its copy before it looks at it. So it is read in the other order here.
    checked_at = time.time()
    present = [(store, store.list_bundle_digests()) for store in map(DatasetStore, folders)]
    mounted, rows = list_mounted_digests(), DatasetCopy.objects.filter(node=node)
    unused = rows.exclude(digest__in=mounted)
    unused.filter(used_at__lt=timezone.now() - timedelta(seconds=NUMBERS.files_kept_s)).delete()
    if (oldest := unused.order_by("used_at").first()) and compute_disk_shortfall(node) > 0:
        oldest.delete()  # one at a time: the next look knows how much that has freed
    kept = {(get_copy_store(site).root, digest) for site, digest in rows.values_list("site", "digest")}
    for store, digests in present:
        obsolete = [
            digest for digest in digests if digest not in mounted and (store.root, digest) not in kept
        ]
        incomplete = {digest for digest in digests if not (store.get_bundle_folder(digest) / INDEX).exists()}
        if not incomplete.issubset(obsolete):  # nothing says whose their chunks are, so they go together
            obsolete = [digest for digest in obsolete if digest not in incomplete]
        for digest in obsolete:
            store.drop(digest)
        if incomplete.intersection(obsolete):
            store.clean(store.list_bundle_digests(), time.time() - checked_at)
        if len(obsolete) == len(digests) and all(root != store.root for root, _ in kept):
            shutil.rmtree(store.root, ignore_errors=True)
        elif obsolete:
            Volume.objects.filter(node=node, name=COPIES_VOLUME).update(measured_at=None)
