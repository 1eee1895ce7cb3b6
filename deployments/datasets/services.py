"""Publishes and withdraws datasets. A worker of the host node reads the volume, and deletes what is withdrawn."""

from collections.abc import Collection, Iterable
from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import F, QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.datasets.selectors import can_dataset_leave_site
from deployments.models import Dataset, DatasetCopy, DatasetVersion
from deployments.transfers.progress import list_writing_deployments
from deployments.transfers.services import explain_keeping_blocker
from deployments.volumes.disk_limits import list_free_disk_by_limit
from deployments.worker_interfaces import WORKER_INTERFACES, FileStore
from node.hosts.selectors import get_leader_node
from node.machines.rules.quantities import format_byte_size
from node.models import Node, Outgoing, Peer, Volume
from node.pages.live import publish_live_update
from node.peers.services.outgoing import DELIVER
from node.wake import NETWORK_QUEUE, enqueue_on_commit

State = DatasetVersion.State
TEND: Final = "workers.tasks.transfers.datasets"
FORGET: Final = "/dms/deployment/volume/forget"


def require_publishable_volume(volume: Volume) -> None:
    """Raise Refusal unless a volume can be read as it is."""
    if reason := explain_keeping_blocker(volume):
        raise Refusal("not_published", f"the volume {volume.name} cannot be published: {reason}", status=409)
    if writers := list_writing_deployments(volume):
        text = f"{', '.join(writers)} may write to the volume {volume.name}"
        raise Refusal(
            "volume_mounted", text, status=409, hint="stop it, or let it mount the volume read-only"
        )


def compute_dataset_size_limit(owner: Identity) -> tuple[int, str]:
    """Return the most bytes that a new original may have, and what limits them."""
    max_bytes = NUMBERS.files_max_bytes
    return min(
        [
            *list_free_disk_by_limit(get_leader_node(), owner),
            (max_bytes, f"one may have {format_byte_size(max_bytes)} (DMS_FILES_MAX_BYTES)"),
        ]
    )


@transaction.atomic
def start_dataset_version(volume: Volume, owner: Identity, name: str) -> DatasetVersion:
    """Begin to publish a volume as the next version of the owner's dataset of this name, which may be new."""
    require_publishable_volume(volume)
    max_bytes, reason = compute_dataset_size_limit(owner)
    if volume.used_bytes > max_bytes:
        raise Refusal(
            "no_room", f"the dataset needs {format_byte_size(volume.used_bytes)}, and {reason}", status=409
        )
    dataset = Dataset.objects.select_for_update().get_or_create(owner=owner, name=name)[0]
    if dataset.versions.filter(state=State.PUBLISHING).exists():
        raise Refusal("busy", f"a version of {name} is being published", status=409, hint="wait for its end")
    dataset.versions.filter(state=State.FAILED).delete()
    if dataset.versions.count() >= NUMBERS.dataset_versions_max:
        text = f"{name} has {NUMBERS.dataset_versions_max} versions"
        raise Refusal("too_many_versions", text, status=409, hint="withdraw one")
    Dataset.objects.filter(pk=dataset.pk).update(last_number=F("last_number") + 1)
    dataset.last_number += 1
    announce_dataset_change(dataset)
    enqueue_on_commit(TEND, owner.pk, queue=NETWORK_QUEUE)
    return dataset.versions.create(number=dataset.last_number, source=volume)


def update_publishing_version(version: DatasetVersion, **values: object) -> bool:
    """Store how far the publishing is. Return False if the version has been withdrawn meanwhile."""
    stored = DatasetVersion.objects.filter(pk=version.pk, state=State.PUBLISHING).update(**values)
    announce_dataset_change(version.dataset)
    return bool(stored)


@transaction.atomic
def withdraw_dataset_versions(dataset: Dataset, versions: QuerySet[DatasetVersion], now: datetime) -> None:
    """Let nothing new mount these versions. Their copies and originals go once nothing mounts them."""
    digests = set(versions.values_list("digest", flat=True))
    versions.update(state=State.WITHDRAWN)
    if not dataset.versions.exclude(state=State.WITHDRAWN).exists():
        # A later version under this name may hold something else.
        dataset.team, dataset.for_site, dataset.lent_machines = None, False, False
        dataset.save()
    recall_dataset_copies(digests, now)
    announce_dataset_change(dataset)
    enqueue_on_commit(TEND, dataset.owner_id, queue=NETWORK_QUEUE)


def recall_dataset_copies(digests: Collection[str], now: datetime) -> None:
    """Have the machines delete those copies of these versions that they may no longer have."""
    ready = DatasetVersion.objects.filter(state=State.READY)
    copies = DatasetCopy.objects.filter(site="", digest__in=digests)
    copies.filter(node__site="").exclude(digest__in=ready.values("digest")).delete()
    lent = copies.exclude(node__site="").exclude(
        digest__in=ready.filter(dataset__lent_machines=True).values("digest")
    )
    until = now + timedelta(seconds=NUMBERS.outgoing_kept_s)
    Outgoing.objects.bulk_create(
        (
            Outgoing(
                peer=peer,
                key=f"dataset:{digest}",
                behavior=FORGET,
                payload={"Digest": digest},
                expires_at=until,
            )
            for site, digest in set(lent.values_list("node__site", "digest"))
            for peer in Peer.objects.filter(did=site)
        ),
        ignore_conflicts=True,
    )
    if lent.delete()[0]:
        enqueue_on_commit(DELIVER, queue=NETWORK_QUEUE)


def require_shareable_original(owner: Identity, digest: str) -> FileStore:
    """Return the store from which another site gets a version for the owner's work. Raise Refusal if it must not."""
    if WORKER_INTERFACES.original is None or not can_dataset_leave_site(owner, digest):
        raise Refusal(
            "not_authorized", "the dataset is withdrawn, or must not go to lent machines", status=403
        )
    return WORKER_INTERFACES.original(digest)


def record_dataset_copies(nodes: Iterable[Node], digest: str, now: datetime, site: str = "") -> None:
    """Note that these machines have a version, or are fetching it."""
    for node in nodes:
        DatasetCopy.objects.update_or_create(node=node, site=site, digest=digest, defaults={"used_at": now})


def announce_dataset_change(dataset: Dataset) -> None:
    """Update the open pages that show the dataset."""
    publish_live_update(f"identity.{dataset.owner_id}")
