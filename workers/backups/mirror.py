"""Copies of volumes on the host node, from which restic reads. No other machine learns of the repository.

A mirror stays while the disk has room, so that only what has changed travels for the next backup.
"""

import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import hold_file_lock_if_free, try_lock_file
from capabilities.rules.full_disk import measure_free_bytes
from deployments.worker_interfaces import ExecCommand
from node.machines.rules.quantities import format_byte_size
from node.models import Volume
from node.workers.stopping import sleep_unless_stopping
from workers.backups import owners
from workers.backups.access import get_backup_work_path
from workers.browse.unpacker import SpaceLimit
from workers.exec.terminals import AllocationTerminals
from workers.transfers.endpoint_group import EndpointGroup
from workers.transfers.equality import EqualFilesCache
from workers.transfers.launcher import start_transfer_program
from workers.transfers.passes import TransferPass, verify_pass
from workers.uploads.removal import remove_folder
from workers.volumes.folders import measure_folder_bytes

# Mirrors are deleted while less than this part of the disk is free.
FREE_PART: Final = 0.25
LOCK_RETRY_S: Final = 0.2


class Mirror:
    """The connection from a volume to its mirror. restic saves `folder`, which shows one moment if `is_consistent`."""

    def __init__(self, volume: Volume, ends: EndpointGroup, stack: ExitStack) -> None:
        place = _get_mirror_path(volume.pk)
        self._records_owners = not owners.is_root()
        self.folder = place / (owners.ROOTLESS_FOLDER if self._records_owners else owners.FILES)
        files = self.folder / owners.FILES if self._records_owners else self.folder
        place.mkdir(mode=0o700, parents=True, exist_ok=True)
        files.mkdir(parents=True, exist_ok=True)
        send, receive = (ExecCommand(files=act, argv=("/",)) for act in ("send", "receive"))
        limits = {"room": compute_backup_space(), "counted": measure_folder_bytes(files)}
        self._source, self._target = stack.enter_context(
            ends.open_endpoints(
                (volume.node.name, partial(AllocationTerminals().open_volume, volume.pk, send)),
                (
                    "the host node",
                    partial(start_transfer_program, {"root": files}, receive, limits, as_root=False),
                ),
            )
        )
        self._pass_record = EqualFilesCache(
            place / "known", self._source.hello.boot + self._target.hello.boot
        )
        self._unsteady = self.is_consistent = False

    def update(self, *, last: bool) -> None:
        """Make the mirror equal to the volume."""
        with ExitStack() as stack:
            copy_pass = TransferPass(self._source, self._target, self._pass_record, lambda sent_bytes: None)
            if self._records_owners:
                owners_file = stack.enter_context((self.folder / owners.OWNERS).open("w"))
                copy_pass.transform_entry = partial(owners.record_file_owner, owners_file)
            tally = copy_pass.run(last=last, flush=not last)
        self._unsteady = tally.unsteady

    def check_consistency(self) -> bool:
        """Find out whether nothing in the volume has changed since the last update began."""
        self.is_consistent = not self._unsteady and verify_pass(self._source, self._target)[0]
        return self.is_consistent


def compute_backup_space() -> SpaceLimit:
    """Return how much the work on backups may write to the disk of the host node."""
    left = max(0, (measure_free_bytes(get_backup_work_path()) or 0) - 2 * NUMBERS.home_min_free_bytes)
    return (
        left,
        f"backups pass through the disk of the host node, which has space for {format_byte_size(left)}",
    )


def _get_mirror_path(volume_id: int | str) -> Path:
    return get_backup_work_path("mirrors", str(volume_id))


def _get_lock_path(volume_id: int | str) -> Path:
    return get_backup_work_path("turns", str(volume_id))


@contextmanager
def lock_volume_backup(volume: Volume) -> Iterator[None]:
    """Wait until no other backup works on a volume, and keep the others out."""
    while (lock := try_lock_file(_get_lock_path(volume.pk))) is None:
        sleep_unless_stopping(LOCK_RETRY_S)
    with lock:
        try:
            yield
        finally:
            _get_lock_path(volume.pk).unlink(missing_ok=True)


def delete_mirror(volume: Volume) -> None:
    """Delete the mirror of a volume whose turn the caller has."""
    remove_folder(_get_mirror_path(volume.pk))


def trim_mirrors() -> None:
    """Delete the mirrors of deleted and left-out volumes, and others while the disk is short of room."""
    places = sorted(get_backup_work_path("mirrors").glob("*"))
    if not places:
        return
    rows = Volume.objects.filter(delete_wanted=False).exclude(backup__left_out=True)
    wanted = {str(key) for key in rows.values_list("pk", flat=True)}
    for place in sorted(places, key=lambda place: place.name in wanted):
        disk = shutil.disk_usage(place.parent)
        if place.name not in wanted or disk.free < disk.total * FREE_PART:
            with hold_file_lock_if_free(_get_lock_path(place.name)) as free:
                if free:
                    remove_folder(place)
