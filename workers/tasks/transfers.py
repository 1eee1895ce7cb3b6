"""Tasks that copy, publish and save volumes. Last passes have their own lane: services wait for them."""

from celery import shared_task
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.backups.recovery import discard_orphaned_recoveries
from deployments.backups.services import SAVE
from deployments.datasets.services import TEND
from deployments.models import Transfer, VolumeBackup
from deployments.rules.states import TransferState
from deployments.transfers.progress import collect_due_transfers
from deployments.transfers.services import COPY, FINISH
from node.wake import NETWORK_QUEUE
from workers.backups.mirror import trim_mirrors
from workers.backups.restore import delete_fetched_snapshots
from workers.backups.snapshots import run_requested_backups
from workers.datasets.originals import list_owners_with_dataset_work, process_owner_datasets
from workers.runtime.pool import Lane, build_holder_lookup, send_once
from workers.runtime.task_locks import run_exclusively
from workers.transfers.services import delete_ended_transfer_caches, drive_transfer

COPIES = Lane("copies", NUMBERS.transfers_at_once)
LAST_PASSES = Lane("last passes", NUMBERS.transfers_at_once)
SAVES = Lane("backups of volumes", 2)
_work = run_exclusively(drive_transfer)
_save = run_exclusively(run_requested_backups)
_tend = run_exclusively(process_owner_datasets)


@shared_task(name=COPY)
@COPIES(build_holder_lookup(Transfer))
def copy_volume(transfer_id: int) -> None:
    """Copy a volume until little is left."""
    _work(transfer_id)


@shared_task(name=FINISH)
@LAST_PASSES(build_holder_lookup(Transfer))
def finish_transfer(transfer_id: int) -> None:
    """Copy the rest of a volume."""
    _work(transfer_id)


@shared_task(name="workers.tasks.transfers.sweep")
@run_exclusively
def sweep_transfers() -> None:
    """Send the task of each transfer that is due, and of the datasets that need work."""
    discard_orphaned_recoveries()
    for transfer in collect_due_transfers(timezone.now()):
        task = FINISH if transfer.state == TransferState.FINISHING else COPY
        send_once(task, transfer.pk, queue=NETWORK_QUEUE)
    for owner_id in list_owners_with_dataset_work():
        send_once(TEND, owner_id, queue=NETWORK_QUEUE)
    delete_ended_transfer_caches()


@shared_task(name=TEND)
@COPIES(lambda owner_id: (owner_id,))
def process_datasets(owner_id: int) -> None:
    """Publish the new versions of one owner's datasets, and delete those that are withdrawn."""
    _tend(owner_id)


@shared_task(name=SAVE)
@SAVES(lambda owner_id: (owner_id,))
def back_up_volumes(owner_id: int) -> None:
    """Make the backups of one owner's volumes for which somebody has asked."""
    _save(owner_id)


@shared_task(name="workers.tasks.transfers.backups")
@run_exclusively
def sweep_volume_backups() -> None:
    """Send the task of each backup that a killed worker has left, and free the disk of what backups need no more."""
    requested = VolumeBackup.objects.filter(volume__delete_wanted=False).exclude(asked_at=None)
    for owner_id in set(requested.values_list("volume__owner", flat=True)):
        send_once(SAVE, owner_id, queue=NETWORK_QUEUE)
    delete_fetched_snapshots()
    trim_mirrors()
