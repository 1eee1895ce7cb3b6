"""Reads the snapshots of volumes: lists a folder, fetches one to the host node, and puts one file back."""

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
from capabilities.rules.atomic_files import write_atomically
from capabilities.rules.file_locks import hold_file_lock_if_free
from capabilities.rules.refusal import Refusal
from deployments.backups.services import require_restore_target
from deployments.models import Transfer
from deployments.rules.states import TRANSFER_OPEN
from deployments.worker_interfaces import ExecCommand, Terminal
from node.backups.models import Snapshot
from node.backups.rules import SnapshotFile
from node.machines.rules.quantities import format_byte_size
from node.models import Volume
from node.workers.stopping import raise_if_stopping
from workers.backups import owners
from workers.backups.access import get_backup_work_path, open_site_repository
from workers.backups.mirror import compute_backup_space
from workers.backups.restic import Restic, can_restore_sparse_files, split_chunks_into_lines
from workers.backups.timed_command import TimedCommand
from workers.browse.tree import FOLDER, FileOperationError, Tree, walk_bottom_up
from workers.exec.terminals import AllocationTerminals
from workers.executors.base import ExecutorError
from workers.transfers.endpoint import sanitize_remote_text
from workers.transfers.endpoint_group import EndpointGroup
from workers.transfers.equality import EqualFilesCache
from workers.transfers.launcher import start_transfer_program
from workers.transfers.passes import TransferPass
from workers.uploads.removal import remove_folder

SEND: Final = ExecCommand(files="send", argv=("/",))
HOLES_FROM_BYTES: Final = 1 << 20


class FetchedSnapshot:
    """The files of a snapshot in the folder `place`. They are fetched unless they are there already."""

    def __init__(self, restic: Restic, snapshot: Snapshot, place: Path) -> None:
        top, owners_path = owners.get_snapshot_volume_path(snapshot.root), place / owners.OWNERS
        self.folder = place / "snapshot" / top[1:]
        if not owners_path.exists():
            remove_folder(place)
            place.mkdir(mode=0o700, parents=True)
            restic.restore(snapshot.restic_id, place / "snapshot")
            file_owners = self._load_owners(restic, snapshot, top)
            lines = (f"{json.dumps([path, *owner])}\n" for path, owner in file_owners.items())
            write_atomically(owners_path, "".join(lines))
        with owners_path.open("rb") as file:
            self.owners = dict(owners.parse_file_owners(file))

    def _load_owners(self, restic: Restic, snapshot: Snapshot, top: str) -> owners.FileOwners:
        """Return the owners and modes that the fetched files do not have themselves."""
        if snapshot.root == owners.ROOTLESS_FOLDER:
            with self.folder.with_name(owners.OWNERS).open("rb") as file:
                return dict(owners.parse_file_owners(file))
        if owners.is_root():
            return {}
        entries = restic.ls(snapshot.restic_id)
        users = {
            owners.encode_entry_path(entry.path.removeprefix(top)): (entry.uid, entry.gid)
            for entry in entries
        }
        return owners.make_restored_files_readable(self.folder, users)

    def start_sender(self) -> Terminal:
        """Start the program that sends the files."""
        return start_transfer_program({"root": self.folder}, SEND, {}, as_root=False)


def restore_snapshot_to_folder(restic: Restic, snapshot: Snapshot, folder: Path) -> None:
    """Make the new folder `folder` of a snapshot, with owners and modes. It needs no running site. Raises Refusal."""
    place = folder.with_name(f".restoring-{folder.name}")
    # Without root, a folder of another user can be renamed only within its own folder.
    staging = folder.with_name(f".restored-{uuid.uuid4().hex}")
    remove_folder(place)
    try:
        fetched = FetchedSnapshot(restic, snapshot, place)
        if not fetched.owners:
            if not can_restore_sparse_files():
                _punch_holes(fetched.folder)
            fetched.folder.rename(folder)
            return
        staging.mkdir()
        limits = {"room": (1 << 62, ""), "counted": 0}
        receiver = partial(
            start_transfer_program, {"root": staging}, ExecCommand(files="receive", argv=("/",)), limits
        )
        with EndpointGroup(raise_if_stopping).open_endpoints(
            ("the backup", fetched.start_sender), ("this machine", receiver)
        ) as ends:
            copy_pass = TransferPass(
                ends[0], ends[1], EqualFilesCache(place / "known", ""), lambda sent_bytes: None
            )
            copy_pass.transform_entry = partial(owners.apply_recorded_owner, fetched.owners)
            copy_pass.run(last=True)
        staging.rename(folder)
    except (FileOperationError, OSError, ExecutorError) as error:
        remove_folder(staging)
        raise Refusal(
            "not_restored", f"the volume {folder.name} was not restored: {error}", status=409
        ) from None
    finally:
        remove_folder(place)


def _punch_holes(folder: Path) -> None:
    """Free the blocks of zeros in the large files of a folder, and leave their times as they are."""
    with Tree(os.open(folder.parent, FOLDER)) as tree:
        for entry in walk_bottom_up(tree.require_entry(folder.name)):
            if entry.kind == "file" and (status := entry.status) and status.st_size > HOLES_FROM_BYTES:
                command = ["fallocate", "--dig-holes", f"/proc/self/fd/{entry.folder}/{entry.name}"]
                # Without that program, or on a file system without holes, the file stays whole.
                with suppress(FileNotFoundError):
                    subprocess.run(command, pass_fds=[entry.folder], capture_output=True, check=False)
                os.utime(entry.name, ns=(status.st_atime_ns, status.st_mtime_ns), dir_fd=entry.folder)


@contextmanager
def _make_refusals_permanent() -> Iterator[None]:
    """Let a fault of the repository end the restore: one that succeeded hours later would surprise its owner."""
    try:
        yield
    except Refusal as refusal:
        raise FileOperationError("not_restored", refusal.detail) from None


def _require_snapshot(transfer: Transfer) -> Snapshot:
    if snapshot := Snapshot.objects.filter(restic_id=transfer.snapshot).first():
        return snapshot
    raise FileOperationError("gone", "the backup has been deleted")


def fetch_transfer_snapshot(transfer: Transfer) -> FetchedSnapshot:
    """Return the files that a transfer restores. They stay until it has ended."""
    snapshot, place = _require_snapshot(transfer), get_backup_work_path("restores", transfer.key.hex)
    left, reason = compute_backup_space()
    with _make_refusals_permanent():
        size = snapshot.disk_bytes if can_restore_sparse_files() else snapshot.size_bytes or 0
        if not place.exists() and size > left:
            raise FileOperationError("no_room", f"the backup has {format_byte_size(size)}, and {reason}")
        return FetchedSnapshot(open_site_repository(), snapshot, place)


def delete_fetched_snapshots() -> None:
    """Delete the files of the restores that have ended."""
    if places := list(get_backup_work_path("restores").glob("*")):
        keys = {
            key.hex for key in Transfer.objects.filter(state__in=TRANSFER_OPEN).values_list("key", flat=True)
        }
        for place in places:
            if place.name not in keys:
                remove_folder(place)


def list_snapshot_folder(snapshot: Snapshot, path: str, requester_id: int) -> list[SnapshotFile]:
    """Return what lies in a folder of a snapshot, with paths from the volume's top. Each person has one turn."""
    with hold_file_lock_if_free(get_backup_work_path("turns", f"reader-{requester_id}")) as free:
        if not free:
            text = "the site is still reading a backup for you"
            raise Refusal("too_many_sessions", text, status=429, hint="try again in a moment")
        entries = _list_entries(open_site_repository(), snapshot, path)
    if not any(entry.path == path and entry.type == "dir" for entry in entries):
        raise Refusal("not_found", f"the backup has no folder {path}", status=404)
    return [entry for entry in entries if entry.path != path]


def _list_entries(restic: Restic, snapshot: Snapshot, path: str) -> list[SnapshotFile]:
    """Return the entry of a path, and those that lie directly in it."""
    top = owners.get_snapshot_volume_path(snapshot.root)
    full_path = (top + path).rstrip("/")
    entries = restic.ls(snapshot.restic_id, full_path)
    return [
        replace(entry, path=entry.path.removeprefix(top) or "/")
        for entry in entries
        if full_path in (entry.path, entry.path.rpartition("/")[0])
    ]


def restore_file_to_volume(transfer: Transfer, on_progress: Callable[[int], None]) -> int:
    """Put the file of a transfer into its volume, and return its size. It gets its name only when it is whole."""
    snapshot = _require_snapshot(transfer)
    with _make_refusals_permanent():
        restic = open_site_repository()
        entry = _require_snapshot_file(restic, snapshot, transfer.path)
        volume = require_restore_target(
            transfer.target, transfer.owner, transfer.name, replace=transfer.replace
        )
    if not transfer.replace and _has_path(volume, transfer.new_path):
        text = (
            f"the volume has {transfer.new_path} already: replace it, or restore the file under another name"
        )
        raise FileOperationError("volume_exists", text)
    header = tarfile.TarInfo(transfer.new_path[1:])
    header.size, header.mode, header.mtime = entry.size, entry.mode, entry.modified_at.timestamp()
    content = restic.dump(snapshot.restic_id, owners.get_snapshot_volume_path(snapshot.root) + transfer.path)
    with (
        _start_file_command(volume, "unpack", "/", str(entry.uid), str(entry.gid)) as running,
        closing(content),
    ):
        try:
            with _make_refusals_permanent():
                running.terminal.write(header.tobuf(tarfile.PAX_FORMAT))
                for chunk in content:
                    if running.ended:
                        break
                    on_progress(len(chunk))
                    running.terminal.write(chunk)
                    running.reset_timeout()
            running.terminal.write(bytes(-entry.size % tarfile.BLOCKSIZE + 2 * tarfile.BLOCKSIZE))
        finally:
            running.finish()  # also after a fault: the program then deletes the half-written file
    if error := _find_command_error(running, volume):
        raise FileOperationError("not_restored", error[1])
    return entry.size


def _require_snapshot_file(restic: Restic, snapshot: Snapshot, path: str) -> SnapshotFile:
    entry = next(
        (candidate for candidate in _list_entries(restic, snapshot, path) if candidate.path == path), None
    )
    if entry is None:
        raise FileOperationError("not_restored", f"the backup has no file {path}")
    if entry.type != "file":
        raise FileOperationError(
            "not_restored", f"{path} is no file: restore the whole volume under another name to get it"
        )
    if snapshot.root == owners.ROOTLESS_FOLDER:
        with closing(restic.dump(snapshot.restic_id, f"/{owners.ROOTLESS_FOLDER}/{owners.OWNERS}")) as chunks:
            file_owners = owners.parse_file_owners(filter(None, split_chunks_into_lines(chunks)))
            if owner := next(
                (file_owner for key, file_owner in file_owners if key == owners.encode_entry_path(path)), None
            ):
                return replace(entry, uid=owner.uid, gid=owner.gid, mode=owner.mode)
    return entry


def _start_file_command(volume: Volume, action: str, *arguments: str) -> TimedCommand:
    terminal = AllocationTerminals().open_volume(volume.pk, ExecCommand(files=action, argv=arguments))
    return TimedCommand(terminal, NUMBERS.transfer_silent_s)


def _has_path(volume: Volume, path: str) -> bool:
    with _start_file_command(volume, "look", path, "0", "0") as running:
        running.finish()
    error = _find_command_error(running, volume)
    if error and error[0] != "not_found":
        raise FileOperationError("not_restored", error[1])
    return error is None


def _find_command_error(running: TimedCommand, volume: Volume) -> tuple[str, str] | None:
    """Return the code and the words with which the work on a volume has failed."""
    if running.code == 0:
        return None
    try:
        error = json.loads(running.output.partition(b"\n")[0])["error"]
        return str(error["code"]), sanitize_remote_text(str(error["detail"]))
    except ValueError, LookupError, TypeError:
        return "lost", f"the connection to {volume.node.name} was lost"
