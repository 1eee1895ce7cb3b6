"""Decides when a volume that began with a bundle gets the files of another one.

The volume follows the latest instance that runs with it. Several may do so: copies, services that share a folder, and
a successor with `order: start-first`.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from django.conf import settings

from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from deployments.models import Allocation
from deployments.rules.events import FIELD_MAX
from deployments.rules.states import Desired
from deployments.services.timeline import record_node_notice
from deployments.statements.service_notices import FilesMerged, FilesNotReverted
from deployments.volumes.services import is_named_volume
from workers.executors.base import Cause, ExecutorError
from workers.uploads.store import BundleStore
from workers.volumes.folders import get_owner_folder
from workers.volumes.merge import merge_bundle_into_volume
from workers.volumes.seeds import UidGid, read_volume_seeds, record_volume_seed


def map_volume_bundles(instance: Allocation) -> dict[str, tuple[str, str]]:
    """Return the place and the digest of the bundle that each of an instance's volumes has to hold, by its name."""
    spec = instance.parsed_spec
    digests = {file.path: file.bundle for file in spec.workload.files}
    return {
        volume.folder: (volume.mount_destination, digest)
        for volume in spec.volumes
        if is_named_volume(volume) and (digest := digests.get(volume.mount_destination))
    }


def _list_volume_users(instance: Allocation, volume: Path) -> list[tuple[Allocation, str]]:
    """Return the others of a deployment that go on running with a volume, each with its digest; the latest first."""
    rows = Allocation.objects.filter(
        deployment=instance.deployment_id,
        node=instance.node_id,
        status=Allocation.Status.RUNNING,
        desired=Desired.RUN,
    )
    others = rows.exclude(pk=instance.pk).select_related("deployment", "owner").order_by("-round")
    return [(row, bundle[1]) for row in others if (bundle := map_volume_bundles(row).get(volume.name))]


def _find_previous_digest(instance: Allocation, volume: Path) -> str | None:
    """Return the bundle that the replaced instance had in a volume: "" for none, and None if nothing was replaced."""
    return map_volume_bundles(instance.replaces).get(volume.name, ("", ""))[1] if instance.replaces else None


def needs_bundle_merge(instance: Allocation, volume: Path, digest: str) -> bool:
    """Say whether a volume that is not new has to get the files of an instance that starts."""
    if volume.name not in map_volume_bundles(instance):
        return False  # a folder of the machine
    seed_digests = [seed.digest for seed in read_volume_seeds(volume)]
    if not seed_digests:
        # Nobody knows what it began with. Its data may be years newer than the folder of the same name.
        return _find_previous_digest(instance, volume) not in (None, digest)
    if seed_digests == [digest]:
        return False
    return not any(
        row.round > instance.round and [own] == seed_digests
        for row, own in _list_volume_users(instance, volume)
    )


def merge_instance_bundle(
    instance: Allocation, volume: Path, store: BundleStore, alive: Callable[[], object], user: UidGid
) -> None:
    """Merge the complete bundle of an instance into its volume. ExecutorError says why that is impossible."""
    place, digest = map_volume_bundles(instance)[volume.name]
    if not read_volume_seeds(volume) and (before := _find_previous_digest(instance, volume)):
        with suppress(Refusal):  # without those files, all that differs counts as the service's
            record_volume_seed(volume, store, before, user)

    def report(conflict: Statement) -> None:
        record_node_notice(instance, FilesMerged(place, conflict))

    try:
        merge_bundle_into_volume(volume, store, digest, user, report=report, alive=alive)
    except Refusal as refusal:
        raise ExecutorError(
            Cause.START_FAILED, f"its files cannot be put into {place}: {refusal.detail_with_hint}"
        ) from None


def revert_bundle_merges(ended: Allocation, alive: Callable[[], object]) -> None:
    """Give those that go on running their files again, after the end of an instance that has not taken their place."""
    if ended.current and ended.desired != Desired.RETIRE:
        return
    for name, (_, digest) in map_volume_bundles(ended).items():
        volume = get_owner_folder(settings.DMS_HOME.root, ended.owner.did) / name
        seeds, holders = read_volume_seeds(volume), _list_volume_users(ended, volume)
        if (
            holders
            and digest in (seed.digest for seed in seeds)
            and digest not in (own for _, own in holders)
        ):
            row, own = holders[0]
            store = BundleStore.for_bundle(
                settings.DMS_HOME.root, row.storage_owner_key, own, ended.node.identity.did
            )
            try:
                merge_instance_bundle(row, volume, store, alive, seeds[-1].user)
            except ExecutorError as error:
                record_node_notice(row, FilesNotReverted(error.detail[:FIELD_MAX]))
