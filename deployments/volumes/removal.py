"""Deletes volumes on a node of any site: a single one, or those of a deployment that is deleted with them."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from django.db.models import Q, QuerySet

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from deployments.ensemble.document import deserialize_volumes
from deployments.ensemble.model import EXTERNAL_VOLUMES
from deployments.formats.bundle import COPIES_VOLUME, DATASETS_VOLUME, FILES_VOLUME
from deployments.models import START_REQUESTED, Allocation, Deployment, Schedule
from deployments.rules import states
from deployments.rules.states import TRANSFER_OPEN
from deployments.rules.storage_consumers import StorageConsumers
from deployments.selectors import visible_to
from deployments.versions.pending_work import PlannedWork
from deployments.versions.selectors import load_version_ensemble
from deployments.volumes.selectors import (
    collect_volume_references,
    map_mounting_allocations,
    map_planned_mounts,
    map_stopped_deployments,
    require_volume_permission,
)
from deployments.volumes.site_selectors import resolve_volume_name
from node.actors.rules.headers import DELETES_DATA
from node.machines.signals import capacity_freed
from node.models import Volume
from node.selectors import host_node
from node.volumes.person_keys import COMPARE
from node.volumes.services import delete_volume_row, request_volume_deletion
from node.wake import NETWORK_QUEUE, enqueue_on_commit, format_node_queue

DISK_CLEANUP_TASK: Final = "workers.tasks.execute.disks"
CLEAR_UPLOADS_TASK: Final = "workers.tasks.removal.clear_uploads"
SHOWN: Final = 10

DELETE = "/dms/node/volume/delete"


def require_non_dataset_volume(row: Volume) -> None:
    """Raise Refusal for a change to a volume with datasets: others rely on their content."""
    if row.name in (DATASETS_VOLUME, COPIES_VOLUME):
        hint = f"{DMS} volumes withdraw NAME frees the space of one, and unused copies go by themselves"
        raise Refusal("holds_datasets", f"the volume {row.name} holds datasets", status=409, hint=hint)


def require_no_stopped_deployment(row: Volume, caller: Identity) -> None:
    """Raise Refusal if a stopped deployment would lose its data with the volume."""
    if row.missing_at or not map_stopped_deployments([row])[row.pk]:
        return
    users = collect_volume_references([row], caller)[row.pk]
    if users:
        return  # no confirmation helps, which `delete_volume` will say
    names = ", ".join(users.stopped.values()) or "a deployment"
    raise Refusal(
        DELETES_DATA,
        f"the volume {row.name} has the data of {names}, which is stopped",
        status=409,
        hint="Force deletes it all the same",
    )


def holds_results(row: Volume) -> bool:
    """Return whether the volume may have results, which only go with their deployments."""
    jobs = Allocation.objects.filter(
        owner=row.owner_id, spec__results__isnull=False, deployment__delete_wanted=False
    )
    return row.name == FILES_VOLUME and not (row.node.site or row.node.left_at) and jobs.exists()


def delete_volume(row: Volume, caller: Identity | None = None) -> None:
    """Delete a volume; a worker removes its files. Raise Refusal while it is in use.

    A volume whose files are gone is never in use: its deletion lets what waits for it begin with an empty one.
    Of a volume that holds results, only the uploads are deleted.
    The refusal names only allocations that `caller` may see.
    """
    node = row.node
    require_non_dataset_volume(row)
    if copying := (row.transfers.all() | row.copied_by.all()).filter(state__in=TRANSFER_OPEN).first():
        text = f"volume {row.name} is being copied to {copying.target.name}"
        raise Refusal("volume_copied", text, status=409, hint=f"{DMS} volumes cancel {copying.pk} ends that")
    if row.missing_at and not node.site:
        delete_volume_row(row)
        return
    # Each person who used a disputed volume has a row of it.
    rows = list(Volume.objects.filter(node=node, stored_as=row.stored_as)) if row.disputed else [row]
    all_references = (
        [] if row.missing_at or row.incoming_at else list(collect_volume_references(rows, caller).values())
    )
    users = StorageConsumers(
        [key for references in all_references for key in references.allocations],
        later=[description for references in all_references for description in references.later],
        others=sum(references.others for references in all_references),
    )
    if not users and holds_results(row):
        enqueue_on_commit(CLEAR_UPLOADS_TASK, row.folder, queue=format_node_queue(row.node_id))
        return
    if users or not all(map(request_volume_deletion, rows)):
        only_later = users.later and not users.allocations
        named = users.format_names(SHOWN) or "a service that has just begun"
        raise Refusal(
            "volume_mounted",
            f"volume {row.name} {'will be' if only_later else 'is'} mounted by {named}",
            status=409,
            hint="first change or delete that"
            if only_later
            else "first shut down the deployment that mounts it, or that waits to",
            reasons=tuple(
                Reason("mounted", f"{name} mounts it", name, hint=f"{DMS} stop {name[:8]}")
                for name in users.allocations[:SHOWN]
            ),
        )
    if node.site:
        enqueue_on_commit(COMPARE, node.site, queue=NETWORK_QUEUE)
        capacity_freed.send(sender=None, node_id=host_node().pk)
    elif node.left_at is None:
        enqueue_on_commit(DISK_CLEANUP_TASK, queue=format_node_queue(row.node_id))
    else:
        delete_volume_row(row)  # its files are on a machine that has left the site


@dataclass(frozen=True, slots=True)
class LeftoverVolume:
    """A volume of a deployment. `spared` says why it stays; it is empty if the volume goes."""

    volume: Volume
    spared: str = ""


def list_leftover_volumes(
    deployment: Deployment, deleted_ids: Collection[str], caller: Identity
) -> list[LeftoverVolume]:
    """Return the volumes that the deployments `deleted_ids` have mounted in any version, on any node."""
    # A move that has failed leaves instances which never ran. A volume at its target is somebody's copy.
    instances = Allocation.objects.filter(deployment__in=deleted_ids)
    mounted = _map_mounting_deployments(instances.filter(START_REQUESTED | Q(current=True)))
    names = Deployment.objects.filter(pk__in=deleted_ids).values("name")
    candidates = Volume.objects.filter(owner=deployment.owner, delete_wanted=False).select_related(
        "node", "owner"
    )
    candidates = candidates.filter(Q(name__in={name for _, name in mounted}) | Q(deployment_name__in=names))
    rows = [
        row
        for row in candidates.order_by("name", "pk")
        if row.deployment_name or _get_volume_key(row) in mounted
    ]
    external = load_version_ensemble(deployment.version_id).metadata.get(EXTERNAL_VOLUMES, "").split()
    # A stopped deployment holds its volumes, as a stopped container does. Former ones of the same name do not.
    former = Q(deployment__name=deployment.name, deployment__status__in=states.TERMINAL)
    others = Allocation.objects.filter(owner=deployment.owner, current=True, deployment__delete_wanted=False)
    others = (
        others.exclude(deployment__in=deleted_ids)
        .exclude(former)
        .filter(node__in={row.node_id for row in rows})
    )
    later = map_planned_mounts(rows)
    held, waiting, folders = (
        _map_mounting_deployments(others),
        map_mounting_allocations(rows),
        _map_project_folders(deleted_ids),
    )

    def explain_spared(row: Volume) -> str:
        users = held.get(_get_volume_key(row), set()) | {key.partition("_")[0] for key in waiting[row.pk]}
        if row.name in external:
            return "it is external"
        if folder := folders.get(row.name):
            return f"it has what was written to the folder {folder} of the project"
        if users := users - set(deleted_ids):
            seen = visible_to(caller).filter(pk__in=users).order_by("name").first()
            return f"{f'{seen.name} ({seen.pk[:8]})' if seen else 'another deployment'} uses it"
        if any(not _is_deleted_with(work, deleted_ids) for work in later[row.pk]):
            return "a schedule, an array or an update will mount it"
        try:
            require_volume_permission(caller, row, DELETE)
        except Refusal as refusal:
            return refusal.detail
        return ""

    return [LeftoverVolume(row, explain_spared(row)) for row in rows]


def delete_leftover_volume(leftover: LeftoverVolume, caller: Identity) -> LeftoverVolume:
    """Delete a volume unless it is spared. Return what has become of it."""
    try:
        if not leftover.spared:
            delete_volume(leftover.volume, caller)
    except Refusal as refusal:
        return LeftoverVolume(leftover.volume, refusal.detail)
    return leftover


def _is_deleted_with(work: PlannedWork, deleted_ids: Collection[str]) -> bool:
    return (work.by.service_id if isinstance(work.by, Schedule) else work.by.pk) in deleted_ids


def _map_project_folders(deleted_ids: Collection[str]) -> dict[str, str]:
    """Return the folders of compose projects to which these deployments have written, by the names of their volumes.

    Compose never deletes such a folder, and here the volume has the only copy.
    """
    versions = (
        Allocation.objects.filter(deployment__in=deleted_ids).order_by().values_list("version", flat=True)
    )
    specs = (spec for key in versions.distinct() for spec in load_version_ensemble(key).allocations.values())
    return {
        mount.src: mount.stands_for
        for spec in specs
        for mount in spec.volumes
        if mount.stands_for and not mount.read_only
    }


def _get_volume_key(volume: Volume) -> tuple[str, str]:
    return str(volume.node_id), volume.name


def _map_mounting_deployments(rows: QuerySet[Allocation]) -> dict[tuple[str, str], set[str]]:
    """Return the deployments of these instances by the node and the name of each volume that they mount."""
    deployments: dict[tuple[str, str], set[str]] = {}
    for key, node_id, documents in rows.values_list("deployment_id", "node_id", "spec__volume").iterator():
        for name in filter(None, map(resolve_volume_name, deserialize_volumes(documents))):
            deployments.setdefault((str(node_id), name), set()).add(key)
    return deployments
