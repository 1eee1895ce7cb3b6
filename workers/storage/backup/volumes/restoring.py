"""Reads the snapshots of volumes: lists a folder, fetches one to the host node, and puts one file back."""

from __future__ import annotations

import json
import os
import subprocess
import tarfile
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.access.worker_interfaces import ExecCommand, Terminal
from deployments.models import Transfer
from deployments.rules.states import TRANSFER_OPEN
from deployments.storage.backup.services import require_restore_target
from node.backup.models import Snapshot
from node.backup.rules.snapshots import SnapshotFile
from node.machine.rules.quantities import format_byte_size
from node.models import Volume
from node.workers.locks import hold_file_lock_if_free
from node.workers.stopping import raise_if_stopping
from workers.executors.base import ExecutorError
from workers.storage.backup.access import backup_folder, site_restic
from workers.storage.backup.restic import Restic, keeps_holes, lines_of
from workers.storage.backup.volumes import owners
from workers.storage.backup.volumes.mirror import room_here
from workers.storage.backup.volumes.running import Running
from workers.storage.browse.tree import FOLDER, Fault, Tree, bottom_up
from workers.storage.files.removal import remove_folder
from workers.storage.transfer.end import plain
from workers.storage.transfer.ends import Ends
from workers.storage.transfer.here import program_on
from workers.storage.transfer.known import Known
from workers.storage.transfer.passes import Pass
from workers.streams.terminals import AllocationTerminals

SEND: Final = ExecCommand(files="send", argv=("/",))
HOLES_FROM_BYTES: Final = 1 << 20


class Fetched:
    """The files of a snapshot in the folder `place`. They are fetched unless they are there already."""

    def __init__(self, restic: Restic, snapshot: Snapshot, place: Path) -> None:
        top, listed = owners.top_of(snapshot.root), place / owners.OWNERS
        self.folder = place / "snapshot" / top[1:]
        if not listed.exists():
            remove_folder(place)
            place.mkdir(mode=0o700, parents=True)
            restic.restore(snapshot.restic_id, place / "snapshot")
            found = self._owners_of(restic, snapshot, top)
            unfinished = place / "unfinished"
            unfinished.write_text("".join(f"{json.dumps([path, *one])}\n" for path, one in found.items()))
            unfinished.replace(listed)
        with listed.open("rb") as file:
            self.owners = dict(owners.owners_in(file))

    def _owners_of(self, restic: Restic, snapshot: Snapshot, top: str) -> owners.Owners:
        """Return the owners and modes that the fetched files do not have themselves."""
        if snapshot.root == owners.NOTED:
            with self.folder.with_name(owners.OWNERS).open("rb") as file:
                return dict(owners.owners_in(file))
        if owners.is_root():
            return {}
        entries = restic.ls(snapshot.restic_id)
        users = {owners.listed_as(one.path.removeprefix(top)): (one.uid, one.gid) for one in entries}
        return owners.opened_up(self.folder, users)

    def sender(self) -> Terminal:
        """Start the program that sends the files."""
        return program_on({"root": self.folder}, SEND, {}, as_root=False)


def snapshot_restore(restic: Restic, snapshot: Snapshot, folder: Path) -> None:
    """Make the new folder `folder` of a snapshot, with owners and modes. It needs no running site. Raises Refusal."""
    place = folder.with_name(f".restoring-{folder.name}")
    # Without root, a folder of another user can be renamed only within its own folder.
    whole = folder.with_name(f".restored-{uuid.uuid4().hex}")
    remove_folder(place)
    try:
        fetched = Fetched(restic, snapshot, place)
        if not fetched.owners:
            if not keeps_holes():
                _holes_dig(fetched.folder)
            fetched.folder.rename(folder)
            return
        whole.mkdir()
        told = {"room": (1 << 62, ""), "counted": 0}
        receiver = partial(program_on, {"root": whole}, ExecCommand(files="receive", argv=("/",)), told)
        with Ends(raise_if_stopping).opened(
            ("the backup", fetched.sender), ("this machine", receiver)
        ) as ends:
            work = Pass(ends[0], ends[1], Known(place / "known", ""), lambda sent_bytes: None)
            work.turned = partial(owners.as_noted, fetched.owners)
            work.run(last=True)
        whole.rename(folder)
    except (Fault, OSError, ExecutorError) as fault:
        remove_folder(whole)
        raise Refusal(
            "not_restored", f"the volume {folder.name} was not restored: {fault}", status=409
        ) from None
    finally:
        remove_folder(place)


def _holes_dig(folder: Path) -> None:
    """Free the blocks of zeros in the large files of a folder, and leave their times as they are."""
    with Tree(os.open(folder.parent, FOLDER)) as tree:
        for entry in bottom_up(tree.existing(folder.name)):
            if entry.kind == "file" and (status := entry.status) and status.st_size > HOLES_FROM_BYTES:
                command = ["fallocate", "--dig-holes", f"/proc/self/fd/{entry.folder}/{entry.name}"]
                # Without that program, or on a file system without holes, the file stays whole.
                with suppress(FileNotFoundError):
                    subprocess.run(command, pass_fds=[entry.folder], capture_output=True, check=False)
                os.utime(entry.name, ns=(status.st_atime_ns, status.st_mtime_ns), dir_fd=entry.folder)


@contextmanager
def _lasting() -> Iterator[None]:
    """Let a fault of the repository end the restore: one that succeeded hours later would surprise its owner."""
    try:
        yield
    except Refusal as refusal:
        raise Fault("not_restored", refusal.detail) from None


def _snapshot_of(transfer: Transfer) -> Snapshot:
    if found := Snapshot.objects.filter(restic_id=transfer.snapshot).first():
        return found
    raise Fault("gone", "the backup has been deleted")


def fetched_for(transfer: Transfer) -> Fetched:
    """Return the files that a transfer restores. They stay until it has ended."""
    snapshot, place = _snapshot_of(transfer), backup_folder("restores", transfer.key.hex)
    left, why = room_here()
    with _lasting():
        size = snapshot.disk_bytes if keeps_holes() else snapshot.size_bytes or 0
        if not place.exists() and size > left:
            raise Fault("no_room", f"the backup has {format_byte_size(size)}, and {why}")
        return Fetched(site_restic(), snapshot, place)


def fetched_forget() -> None:
    """Delete the files of the restores that have ended."""
    if places := list(backup_folder("restores").glob("*")):
        keys = {
            key.hex for key in Transfer.objects.filter(state__in=TRANSFER_OPEN).values_list("key", flat=True)
        }
        for place in places:
            if place.name not in keys:
                remove_folder(place)


def entries_in(snapshot: Snapshot, path: str, asker_id: int) -> list[SnapshotFile]:
    """Return what lies in a folder of a snapshot, with paths from the volume's top. Each person has one turn."""
    with hold_file_lock_if_free(backup_folder("turns", f"reader-{asker_id}")) as free:
        if not free:
            text = "the site is still reading a backup for you"
            raise Refusal("too_many_sessions", text, status=429, hint="try again in a moment")
        found = _listed(site_restic(), snapshot, path)
    if not any(one.path == path and one.type == "dir" for one in found):
        raise Refusal("not_found", f"the backup has no folder {path}", status=404)
    return [one for one in found if one.path != path]


def _listed(restic: Restic, snapshot: Snapshot, path: str) -> list[SnapshotFile]:
    """Return the entry of a path, and those that lie directly in it."""
    top = owners.top_of(snapshot.root)
    asked = (top + path).rstrip("/")
    entries = restic.ls(snapshot.restic_id, asked)
    return [
        replace(one, path=one.path.removeprefix(top) or "/")
        for one in entries
        if asked in (one.path, one.path.rpartition("/")[0])
    ]


def file_restore(transfer: Transfer, advanced: Callable[[int], None]) -> int:
    """Put the file of a transfer into its volume, and return its size. It gets its name only when it is whole."""
    snapshot = _snapshot_of(transfer)
    with _lasting():
        restic = site_restic()
        entry = _file_in(restic, snapshot, transfer.path)
        volume = require_restore_target(
            transfer.target, transfer.owner, transfer.name, replace=transfer.replace
        )
    if not transfer.replace and _exists(volume, transfer.new_path):
        text = (
            f"the volume has {transfer.new_path} already: replace it, or restore the file under another name"
        )
        raise Fault("volume_exists", text)
    header = tarfile.TarInfo(transfer.new_path[1:])
    header.size, header.mode, header.mtime = entry.size, entry.mode, entry.modified_at.timestamp()
    content = restic.dump(snapshot.restic_id, owners.top_of(snapshot.root) + transfer.path)
    with _working(volume, "unpack", "/", str(entry.uid), str(entry.gid)) as running, closing(content):
        try:
            with _lasting():
                running.terminal.write(header.tobuf(tarfile.PAX_FORMAT))
                for chunk in content:
                    if running.ended:
                        break
                    advanced(len(chunk))
                    running.terminal.write(chunk)
                    running.renew()
            running.terminal.write(bytes(-entry.size % tarfile.BLOCKSIZE + 2 * tarfile.BLOCKSIZE))
        finally:
            running.finish()  # also after a fault: the program then deletes the half-written file
    if error := _error_of(running, volume):
        raise Fault("not_restored", error[1])
    return entry.size


def _file_in(restic: Restic, snapshot: Snapshot, path: str) -> SnapshotFile:
    entry = next((one for one in _listed(restic, snapshot, path) if one.path == path), None)
    if entry is None:
        raise Fault("not_restored", f"the backup has no file {path}")
    if entry.type != "file":
        raise Fault(
            "not_restored", f"{path} is no file: restore the whole volume under another name to get it"
        )
    if snapshot.root == owners.NOTED:
        with closing(restic.dump(snapshot.restic_id, f"/{owners.NOTED}/{owners.OWNERS}")) as chunks:
            listed = owners.owners_in(filter(None, lines_of(chunks)))
            if owner := next((one for key, one in listed if key == owners.listed_as(path)), None):
                return replace(entry, uid=owner.uid, gid=owner.gid, mode=owner.mode)
    return entry


def _working(volume: Volume, act: str, *words: str) -> Running:
    terminal = AllocationTerminals().open_volume(volume.pk, ExecCommand(files=act, argv=words))
    return Running(terminal, NUMBERS.transfer_silent_s)


def _exists(volume: Volume, path: str) -> bool:
    with _working(volume, "look", path, "0", "0") as running:
        running.finish()
    error = _error_of(running, volume)
    if error and error[0] != "not_found":
        raise Fault("not_restored", error[1])
    return error is None


def _error_of(running: Running, volume: Volume) -> tuple[str, str] | None:
    """Return the code and the words with which the work on a volume has failed."""
    if running.code == 0:
        return None
    try:
        error = json.loads(running.said.partition(b"\n")[0])["error"]
        return str(error["code"]), plain(str(error["detail"]))
    except (ValueError, LookupError, TypeError):
        return "lost", f"the connection to {volume.node.name} was lost"
