"""The host node's work on the datasets of one owner: it reads volumes into versions, and deletes withdrawn ones."""

import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from datetime import datetime
from typing import Final

from django.db.models import Q
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.browse.rules import CHANGING
from deployments.datasets.selectors import list_mounted_digests
from deployments.datasets.services import (
    compute_dataset_size_limit,
    require_publishable_volume,
    update_publishing_version,
)
from deployments.ensemble.document import deserialize_volumes
from deployments.formats.archives import open_chunk_stream
from deployments.models import Allocation, DatasetVersion, ExecSession
from deployments.worker_interfaces import ExecCommand, Terminal
from node.models import Volume
from node.storage.services import drop_stored_group
from node.workers.stopping import raise_if_stopping
from workers.datasets.store import DatasetStore, PublishingStore
from workers.exec.remote_terminal import ConnectionLostError
from workers.exec.terminals import AllocationTerminals
from workers.executors.base import ExecutorError
from workers.transfers.endpoint import sanitize_remote_text
from workers.volumes.bundle_builder import BundleBuilder

State = DatasetVersion.State
REPORT_EVERY_S: Final = 1.0
OMISSIONS_SHOWN_MAX: Final = 3
FACTS_MAX_BYTES: Final = 1 << 16


def list_owners_with_dataset_work() -> set[int]:
    """Return the owners whose datasets need work."""
    rows = DatasetVersion.objects.exclude(state=State.READY).select_related("dataset__owner")
    waiting = [version for version in rows if version.state != State.FAILED]
    mounted = list_mounted_digests() if waiting else set()
    due = [*(version for version in waiting if version.digest not in mounted), *filter(_is_recovered, rows)]
    return {version.dataset.owner_id for version in due}


def _is_recovered(version: DatasetVersion) -> bool:
    """Say whether the operator has copied an original that a restore lacked. Other failed versions have no digest."""
    lost = version.state == State.FAILED and bool(version.digest)
    return lost and DatasetStore.for_originals(version.dataset.owner.did).has_bundle(version.digest)


def process_owner_datasets(owner_id: int) -> None:
    """Do that work. Only one call runs for an owner, so no chunk is deleted while a version is being made."""
    owner = Identity.objects.get(pk=owner_id)
    store, versions = (
        DatasetStore.for_originals(owner.did),
        DatasetVersion.objects.filter(dataset__owner=owner),
    )
    failed = versions.filter(state=State.FAILED)
    failed.filter(pk__in=[lost.pk for lost in failed if _is_recovered(lost)]).update(
        state=State.READY, note=""
    )
    while (
        version := versions.filter(state=State.PUBLISHING).select_related("dataset", "source__node").first()
    ):
        try:
            _publish(version, owner, store)
        except (Refusal, OSError, ExecutorError, ConnectionLostError) as error:
            raise_if_stopping()
            update_publishing_version(version, state=State.FAILED, note=str(error))
    versions.filter(state=State.WITHDRAWN).exclude(digest__in=list_mounted_digests()).delete()
    if kept := set(versions.exclude(digest="").values_list("digest", flat=True)):
        store.clean(kept, 0)
    else:
        if stored := store.site_storage:
            drop_stored_group(stored.group)
        shutil.rmtree(store.root, ignore_errors=True)
    Volume.objects.filter(owner=owner, name=store.root.name).update(measured_at=None)


def _publish(version: DatasetVersion, owner: Identity, store: DatasetStore) -> None:
    volume, started_at, reported_at = _require_source_volume(version), timezone.now(), time.monotonic()
    max_bytes, reason = compute_dataset_size_limit(owner)

    def on_growth(size: int) -> None:
        nonlocal reported_at
        raise_if_stopping()
        if time.monotonic() - reported_at > REPORT_EVERY_S:
            reported_at = time.monotonic()
            if not update_publishing_version(version, size_bytes=size):
                raise Refusal("withdrawn", "it is withdrawn")
            _require_unwritten(
                _require_source_volume(version), started_at
            )  # the row of a writer may be deleted before the end
        if size > max_bytes:
            raise Refusal("no_room", f"the dataset does not fit: {reason}")

    store.root.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.TemporaryFile(dir=store.root) as spool:
        builder = BundleBuilder(PublishingStore(store.root, spool), on_growth)
        command = ExecCommand(files="pack", argv=("/.",))
        with closing(AllocationTerminals().open_volume(volume.pk, command)) as terminal:
            terminal.close_input()
            builder.add(_stream_archive(terminal, builder.left_out))
        _require_unwritten(_require_source_volume(version), started_at)
        bundle = builder.finish()
    store.flush_bundle(bundle.digest)  # people delete the volume next
    more = len(builder.left_out) - OMISSIONS_SHOWN_MAX
    note = "; ".join([*builder.left_out[:OMISSIONS_SHOWN_MAX], *([f"{more:,} more"] if more > 0 else [])])
    update_publishing_version(
        version,
        state=State.READY,
        digest=bundle.digest,
        size_bytes=bundle.size,
        note=note and f"left out: {note}",
    )


def _require_source_volume(version: DatasetVersion) -> Volume:
    if (
        volume := Volume.objects.select_related("node", "owner").filter(pk=version.source_id or 0).first()
    ) is None:
        raise Refusal("gone", "its volume is deleted")
    require_publishable_volume(volume)
    return volume


def _require_unwritten(volume: Volume, since: datetime) -> None:
    """Raise Refusal if an allocation, a sync or other work on files may have written to a volume since then."""
    if volume.mounted_at and volume.mounted_at > since:
        rows = Allocation.objects.filter(node=volume.node, owner=volume.owner)
        rows = rows.filter(Q(pk=volume.last_allocation) | Q(ended_at__gt=since))
        reads = {
            key: [item.read_only for item in deserialize_volumes(items) if item.folder == volume.name]
            for key, items in rows.values_list("pk", "spec__volume")
        }
        if not reads.get(volume.last_allocation) or not all(map(all, reads.values())):
            raise Refusal("not_published", f"a deployment has mounted {volume.name} meanwhile")
    changing = ExecSession.objects.filter(volume=volume, files__in=CHANGING).exclude(opened_at=None)
    if changing.filter(Q(ended_at=None) | Q(ended_at__gt=since)).exists():
        raise Refusal("not_published", f"a sync or an upload has worked on {volume.name} meanwhile")


def _stream_archive(terminal: Terminal, left_out: list[str]) -> Iterator[bytes]:
    """Yield the archive behind the first line of the work on files, and note what it leaves out."""

    def read_output() -> Iterator[bytes]:
        while piece := terminal.read():
            if piece[0] == "stdout":
                yield piece[1]
            elif len(left_out) < NUMBERS.files_max_count:
                left_out.extend(map(sanitize_remote_text, piece[1].decode(errors="replace").splitlines()))

    with open_chunk_stream(read_output()) as file:
        if not (facts := file.readline(FACTS_MAX_BYTES)).startswith(b'{"name"'):
            raise Refusal(
                "not_published",
                f"the volume cannot be read: {sanitize_remote_text(facts.decode(errors='replace'))}",
            )
        yield from iter(file.read1, b"")
