"""The deletion of a volume, on a node of this site or of another one."""

from typing import Final

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from deployments.formats.bundle import COPIES_VOLUME, DATASETS_VOLUME, FILES_VOLUME
from deployments.models import Allocation
from deployments.rules.states import TRANSFER_OPEN
from deployments.rules.storage_consumers import StorageConsumers
from deployments.volumes.selectors import collect_volume_references, map_stopped_deployments
from node.actors.rules.impact import DELETES_DATA
from node.machines.signals import capacity_freed
from node.models import Volume
from node.selectors import host_node
from node.volumes.person_keys import COMPARE
from node.volumes.services import delete_volume_row, request_volume_deletion
from node.wake import NETWORK_QUEUE, enqueue_on_commit, format_node_queue

DISK_CLEANUP_TASK: Final = "workers.tasks.execute.disks"
CLEAR_UPLOADS_TASK: Final = "workers.tasks.removal.clear_uploads"
SHOWN: Final = 10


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
