"""Copies of volumes on the host node, from which restic reads. No other machine learns of the repository.

A mirror stays while the disk has room, so that only what has changed travels for the next backup.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.full_disk import measure_free_bytes
from deployments.access.worker_interfaces import ExecCommand
from node.machine.rules.quantities import format_byte_size
from node.models import Volume
from node.workers.locks import hold_file_lock_if_free, try_lock_file
from node.workers.stopping import sleep_unless_stopping
from workers.storage.backup.access import backup_folder
from workers.storage.backup.volumes import owners
from workers.storage.browse.unpacker import Room
from workers.storage.files.removal import remove_folder
from workers.storage.transfer.ends import Ends
from workers.storage.transfer.here import program_on
from workers.storage.transfer.known import Known
from workers.storage.transfer.passes import Pass, compared
from workers.storage.volume.folders import used_bytes
from workers.streams.terminals import AllocationTerminals

# Mirrors are deleted while less than this part of the disk is free.
FREE_PART: Final = 0.25
TURN_S: Final = 0.2


class Mirror:
    """The connection from a volume to its mirror. restic saves `folder`."""

    def __init__(self, volume: Volume, ends: Ends, stack: ExitStack) -> None:
        place = _place(volume.pk)
        self._noted = not owners.is_root()
        self.folder = place / (owners.NOTED if self._noted else owners.FILES)
        files = self.folder / owners.FILES if self._noted else self.folder
        place.mkdir(mode=0o700, parents=True, exist_ok=True)
        files.mkdir(parents=True, exist_ok=True)
        send, receive = (ExecCommand(files=act, argv=("/",)) for act in ("send", "receive"))
        told = {"room": room_here(), "counted": used_bytes(files)}
        self._source, self._target = stack.enter_context(
            ends.opened(
                (volume.node.name, partial(AllocationTerminals().open_volume, volume.pk, send)),
                ("the host node", partial(program_on, {"root": files}, receive, told, as_root=False)),
            )
        )
        self._known = Known(place / "known", self._source.hello.boot + self._target.hello.boot)
        self._unsteady = False

    def update(self, *, last: bool) -> None:
        """Make the mirror equal to the volume."""
        with ExitStack() as stack:
            work = Pass(self._source, self._target, self._known, lambda sent_bytes: None)
            if self._noted:
                listed = stack.enter_context((self.folder / owners.OWNERS).open("w"))
                work.turned = partial(owners.noted, listed)
            tally = work.run(last=last, flush=not last)
        self._unsteady = tally.unsteady

    def is_steady(self) -> bool:
        """Say whether nothing in the volume has changed since the last update began."""
        return not self._unsteady and compared(self._source, self._target)[0]


def room_here() -> Room:
    """Return how much the work on backups may write to the disk of the host node."""
    left = max(0, (measure_free_bytes(backup_folder()) or 0) - 2 * NUMBERS.home_min_free_bytes)
    return (
        left,
        f"backups pass through the disk of the host node, which has room for {format_byte_size(left)}",
    )


def _place(volume_id: int | str) -> Path:
    return backup_folder("mirrors", str(volume_id))


def _lock(volume_id: int | str) -> Path:
    return backup_folder("turns", str(volume_id))


@contextmanager
def turn_with(volume: Volume) -> Iterator[None]:
    """Wait until no other backup works on a volume, and keep the others out."""
    while (lock := try_lock_file(_lock(volume.pk))) is None:
        sleep_unless_stopping(TURN_S)
    with lock:
        try:
            yield
        finally:
            _lock(volume.pk).unlink(missing_ok=True)


def mirror_drop(volume: Volume) -> None:
    """Delete the mirror of a volume whose turn the caller has."""
    remove_folder(_place(volume.pk))


def mirrors_trim() -> None:
    """Delete the mirrors of deleted and left-out volumes, and others while the disk is short of room."""
    places = sorted(backup_folder("mirrors").glob("*"))
    if not places:
        return
    rows = Volume.objects.filter(delete_wanted=False).exclude(backup__left_out=True)
    wanted = {str(key) for key in rows.values_list("pk", flat=True)}
    for place in sorted(places, key=lambda place: place.name in wanted):
        disk = shutil.disk_usage(place.parent)
        if place.name not in wanted or disk.free < disk.total * FREE_PART:
            with hold_file_lock_if_free(_lock(place.name)) as free:
                if free:
                    remove_folder(place)
