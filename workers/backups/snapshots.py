"""Backs up volumes: runs their services' backup commands, pauses those that ask for it, and runs restic.

restic reads a volume in place, unless it is on another machine, is saved with a pause, or the site runs without root.
Those are first copied to the host node (`mirror`).

restic opens files by their paths. A workload that swaps a folder for a link meanwhile would get any file of the machine
into its backup. So restic gets a view of its own, in which the kernel follows no link and opens no device.
"""

import functools
import hashlib
import logging
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from django.conf import settings
from django.utils import timezone
from redis import RedisError

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.backups.selectors import (
    VolumeWriter,
    describe_missing_dump,
    explain_backup_blocker,
    find_fallback_volumes,
    find_missing_dumps,
    find_service_writers,
    list_volume_writers,
)
from deployments.backups.services import record_backup_outcome, report_completeness
from deployments.backups.statements import BackupWithoutDump, PausedForBackup
from deployments.browse.rules import PAUSE
from deployments.models import Deployment, VolumeBackup
from deployments.rules import states
from deployments.rules.events import FIELD_MAX, EventKind
from deployments.services.timeline import record_timeline_event
from deployments.sleep.services import resume_sleep, wake_sleeping_deployment
from deployments.worker_interfaces import ExecCommand, OpenFailedError
from node.backups.models import Snapshot
from node.backups.rules import CHANGED_WHILE_READ, SavedSnapshot, SnapshotTags
from node.backups.services import build_volume_snapshot_tags, record_snapshot
from node.models import Volume
from node.selectors import local_node
from node.volumes.services import rename_pending_volume_folders
from node.workers.stopping import raise_if_stopping, sleep_unless_stopping
from workers.backups import owners
from workers.backups.access import open_site_repository
from workers.backups.mirror import Mirror, delete_mirror, lock_volume_backup, trim_mirrors
from workers.backups.restic import Restic
from workers.backups.timed_command import TimedCommand
from workers.browse.tree import FileOperationError
from workers.exec.terminals import AllocationTerminals
from workers.executors.base import Cause, ExecutorError
from workers.transfers.endpoint_group import EndpointGroup
from workers.transfers.listing import list_volume_entries, split_volume_path
from workers.volumes.folders import get_volume_folder, set_volume_folder_aside

logger = logging.getLogger(__name__)
BACKUP_ERRORS: Final = (FileOperationError, Refusal, OpenFailedError, OSError, RedisError, ExecutorError)
TRIES: Final = 3
# The machine is there, but it or its engine has not answered in time.
BUSY_CODES: Final = ("no_answer", Cause.ENGINE_UNREACHABLE)
BUSY_PATIENCE_S: Final = 120.0
BUSY_RETRY_S: Final = 2.0

POLL_S: Final = 0.5
RETRY_S: Final = 3.0

MOUNT: Final = 'mount --bind -o ro,nodev,nosymfollow "$1" "$1" && shift && exec "$@"'
PROBE_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class VolumeBackupOutcome:
    """The new snapshot of a volume, or why there is none."""

    volume: Volume
    snapshot: Snapshot | None = None
    fault: str = ""
    missing_dumps: Sequence[VolumeWriter] = ()


def back_up_volumes(volumes: Sequence[Volume], *, reason: str) -> Iterator[VolumeBackupOutcome]:
    """Save volumes, one after the other. Those of one service share its command and its pause."""
    groups: dict[int | str, list[Volume]] = {}
    for volume in sorted(volumes, key=lambda volume: volume.pk):
        writers = (*list_volume_writers(volume), *find_service_writers(volume))
        allocation_ids = (
            writer.allocation.pk for writer in writers if writer.wishes.command or writer.wishes.pause
        )
        groups.setdefault(next(allocation_ids, volume.pk), []).append(volume)
    handled = set(volumes)
    for group in groups.values():
        outcomes = _save_group_under_lock(group, reason)
        yield from outcomes
        missing = next((outcome.missing_dumps for outcome in outcomes if outcome.missing_dumps), ())
        for volume in find_fallback_volumes(missing):
            if volume not in handled:
                handled.add(volume)
                yield from _save_group_under_lock([volume], reason, instead_of=missing)


def _save_group_under_lock(
    group: Sequence[Volume], reason: str, *, instead_of: Sequence[VolumeWriter] = ()
) -> list[VolumeBackupOutcome]:
    """Save a group once no other backup reads it. `instead_of`: the services whose missing dumps it stands in for."""
    with ExitStack() as locks:
        for volume in group:
            locks.enter_context(lock_volume_backup(volume))
        requested_at = dict(VolumeBackup.objects.filter(volume__in=group).values_list("volume", "asked_at"))
        # The backups before this one may have taken hours.
        rows = Volume.objects.filter(pk__in=[volume.pk for volume in group], delete_wanted=False)
        outcomes = _save_group(list(rows.select_related("node", "owner")), reason, instead_of)
        for outcome in outcomes:
            if outcome.snapshot and not instead_of:
                report_completeness(outcome.volume, outcome.snapshot, lacks_dump=bool(outcome.missing_dumps))
            record_backup_outcome(
                outcome.volume, requested_at=requested_at.get(outcome.volume.pk), error=outcome.fault
            )
    trim_mirrors()
    return outcomes


def run_requested_backups(owner_id: int) -> None:
    """Save the volumes of one owner for which somebody has asked."""
    rows = VolumeBackup.objects.filter(volume__owner=owner_id, volume__delete_wanted=False).exclude(
        asked_at=None
    )
    while first := rows.order_by("asked_at").first():
        volumes = [row.volume for row in rows.filter(reason=first.reason).select_related("volume__node")]
        for outcome in back_up_volumes(volumes, reason=first.reason):
            if outcome.fault:
                logger.warning("the backup of the volume %s: %s", outcome.volume.name, outcome.fault)


def _save_group(
    group: list[Volume], reason: str, instead_of: Sequence[VolumeWriter]
) -> list[VolumeBackupOutcome]:
    refused = [
        VolumeBackupOutcome(volume, fault=why) for volume in group if (why := explain_backup_blocker(volume))
    ]
    group = [volume for volume in group if all(volume != outcome.volume for outcome in refused)]
    try:
        open_site_repository()
        missing_dumps = instead_of or make_dumps(group)
        pauses = any(writer.wishes.pause for volume in group for writer in list_volume_writers(volume))
        mirrors = _update_mirrors_patiently(
            group if pauses else [volume for volume in group if not _can_read_directly(volume)]
        )
    except Exception as error:  # whatever one machine answers, the other volumes get their backups
        raise_if_stopping()
        if not isinstance(error, BACKUP_ERRORS):
            logger.exception("a backup of volumes")
        for volume in group if getattr(error, "code", "") == "no_room" else ():
            delete_mirror(volume)
        return refused + [VolumeBackupOutcome(volume, fault=str(error)) for volume in group]
    return refused + [
        _create_snapshot(volume, mirrors.get(volume.pk), reason, missing_dumps) for volume in group
    ]


def _can_read_directly(volume: Volume) -> bool:
    return volume.node_id == local_node().pk and owners.is_root() and can_create_mount_view()


def _update_mirrors_patiently(group: Sequence[Volume]) -> dict[int, Mirror]:
    """Update mirrors, and try again for a while if a machine is busy. One late answer must not cost a day's backup."""
    deadline = None
    while True:
        try:
            return _update_mirrors(group)
        except OpenFailedError as error:
            # After a late answer other errors are repeated too, because the earlier try may still hold a pause.
            if deadline is None and error.code in BUSY_CODES:
                deadline = time.monotonic() + BUSY_PATIENCE_S
            if deadline is None or time.monotonic() >= deadline:
                raise
        sleep_unless_stopping(BUSY_RETRY_S)


def _update_mirrors(group: Sequence[Volume]) -> dict[int, Mirror]:
    """Bring the mirrors of volumes up to date, and return them by the ids of the volumes."""
    deadline = time.monotonic() + NUMBERS.backup_step_s

    def require_time_left() -> None:
        if time.monotonic() > deadline:
            raise FileOperationError(
                "too_slow", f"its files have not reached the host node within {NUMBERS.backup_step_s:g} s"
            )

    ends = EndpointGroup(require_time_left)
    with ExitStack() as stack:
        mirrors = {volume.pk: Mirror(volume, ends, stack) for volume in group}
        for mirror in mirrors.values():
            mirror.update(last=False)
        if any(writer.wishes.pause for volume in group for writer in list_volume_writers(volume)):
            _make_mirrors_consistent(group, list(mirrors.values()), ends)
        else:
            for mirror in mirrors.values():
                _catch_up(mirror)
    return mirrors


def _catch_up(mirror: Mirror) -> None:
    """Repeat the update of a volume that nothing pauses. Each is shorter, so one may fit between two writes."""
    for _ in range(TRIES - 1):
        if mirror.check_consistency():
            return
        mirror.update(last=False)
    mirror.check_consistency()


def _make_mirrors_consistent(group: Sequence[Volume], mirrors: Sequence[Mirror], ends: EndpointGroup) -> None:
    """Make the mirrors show one moment. A pause lasts only for what has changed since the pass before it."""
    for _ in range(TRIES):
        for mirror in mirrors:
            mirror.update(last=False)
        writers = find_running_writers(group)
        with _pause_writers([writer for writer in writers if writer.wishes.pause], ends):
            for mirror in mirrors:
                mirror.update(last=True)
            verdicts = [mirror.check_consistency() for mirror in mirrors]
            # A service that has asked for no pause may write on. One that has just started must not.
            if all(verdicts) or not all(writer.wishes.pause for writer in writers):
                return
    raise FileOperationError("unsteady", "something wrote to the volume although its service was paused")


@contextmanager
def _pause_writers(writers: Sequence[VolumeWriter], ends: EndpointGroup) -> Iterator[None]:
    """Pause services for the time of the block. Raise FileOperationError unless each pause has lasted to its end."""
    started_at, within_s = time.monotonic(), NUMBERS.backup_pause_s
    with ExitStack() as stack:
        pauses = []
        for writer in writers:
            terminal = AllocationTerminals().open(writer.allocation.pk, ExecCommand(files=PAUSE, argv=("/",)))
            pauses.append(stack.enter_context(TimedCommand(terminal, within_s)))
            if not pauses[-1].wait_for_output(ends.poll):
                raise FileOperationError("not_paused", f"{writer} could not be paused")
        yield
        codes = [command.finish(ends.poll) for command in pauses]
    for writer, code in zip(writers, codes, strict=True):
        row, took_s = writer.allocation, time.monotonic() - started_at
        record_timeline_event(
            row.deployment, EventKind.EXEC, PausedForBackup(row.name, took_s), allocation=row
        )
        if code != 0:
            text = (
                f"the pause of {writer} ended before the last changes were read; it may last {within_s:g} s"
            )
            raise FileOperationError("pause_ended", text)


def _create_snapshot(
    volume: Volume, mirror: Mirror | None, reason: str, missing_dumps: Sequence[VolumeWriter]
) -> VolumeBackupOutcome:
    """Have restic save the mirror of a volume, or without one the volume itself."""
    home = settings.DMS_HOME.root
    try:
        restic = open_site_repository()
        tags = build_volume_snapshot_tags(volume, reason=reason, incomplete=bool(missing_dumps))
        if mirror is not None:
            is_consistent = mirror.is_consistent
            saved = restic.backup(mirror.folder, tags if is_consistent else tags.mark_as_changed())
        else:
            folder = get_volume_folder(home, volume.folder, volume.name)
            delete_mirror(volume)
            rename_pending_volume_folders(
                volume.node, partial(set_volume_folder_aside, home), volume.owner
            )  # a copy may have replaced it
            if not folder.is_dir():
                raise FileOperationError("gone", "its files are gone")
            saved, is_consistent = _save_live_folder(restic, folder, tags)
        if why := _describe_snapshot_problem(volume, saved.unread, direct=mirror is None):
            open_site_repository().forget([saved.id])
            raise FileOperationError("not_saved", why)
    except BACKUP_ERRORS as error:
        raise_if_stopping()
        return VolumeBackupOutcome(volume, fault=str(error))
    flaws = [*map(describe_missing_dump, missing_dumps), *([] if is_consistent else [CHANGED_WHILE_READ])]
    incomplete = "; ".join(flaws)
    snapshot = record_snapshot(saved, reason=reason, volume=volume, incomplete=incomplete)
    return VolumeBackupOutcome(volume, snapshot, missing_dumps=missing_dumps)


def _save_live_folder(restic: Restic, folder: Path, tags: SnapshotTags) -> tuple[SavedSnapshot, bool]:
    """Save a volume to which something may write, and return whether the snapshot shows one moment.

    A repetition reads only what has changed, so it may fit between two writes. The last one is marked in advance,
    because a snapshot that gets another tag gets another id.
    """
    reader, discarded = replace(restic, wrap=build_mount_view_command(folder)), list[str]()
    after = _hash_folder_state(folder)
    for _ in range(TRIES - 1):
        saved, before = reader.backup(folder, tags), after
        if is_consistent := (after := _hash_folder_state(folder)) == before:
            break
        discarded.append(saved.id)
    else:
        saved = reader.backup(folder, tags.mark_as_changed())
    restic.forget(discarded)
    return saved, is_consistent


def _hash_folder_state(folder: Path) -> bytes:
    """Return a hash of the names, sizes and change times of all that is in a folder."""
    state, root = hashlib.sha256(), os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        for entry in list_volume_entries(root, raise_if_stopping, enters=_is_listable):
            state.update(ascii(entry).encode())
    finally:
        os.close(root)
    return state.digest()


def _is_listable(path: str) -> bool:
    """Say whether a folder is within the depth of a listing. restic saves deeper ones, too."""
    try:
        split_volume_path(path)
    except FileOperationError:
        return False
    return True


def _describe_snapshot_problem(volume: Volume, unread: Sequence[str], *, direct: bool) -> str:
    """Return why a new snapshot must not count; empty if it may."""
    same = Volume.objects.filter(pk=volume.pk, name=volume.name, copy_key=volume.copy_key)
    if not same.filter(delete_wanted=False).exists():
        return "it was deleted or replaced during its backup"
    if direct and (started := [writer for writer in list_volume_writers(volume) if writer.wishes.pause]):
        return f"{started[0]} needs a pause, and has started during the backup"
    return f"{len(unread)} of its files could not be read" if unread else ""


def find_running_writers(volumes: Sequence[Volume]) -> list[VolumeWriter]:
    """Return the running allocations that may write to any of the volumes."""
    writers = (writer for volume in volumes for writer in list_volume_writers(volume))
    return list({writer.allocation.pk: writer for writer in writers if writer.is_running}.values())


def make_dumps(volumes: Sequence[Volume]) -> list[VolumeWriter]:
    """Run the backup commands for these volumes, and return the services whose dump is missing.

    Raise FileOperationError if the command of a running service fails.
    """
    dumped = [
        writer
        for writer in find_running_writers(volumes)
        if writer.wishes.command and not writer.allocation.deployment.stopping
    ]
    for writer in dumped:
        _run_command(writer)
    for deployment in {writer.allocation.deployment for writer in find_missing_dumps(volumes, dumped=dumped)}:
        if deployment.sleeping:
            dumped += _dump_sleeper(deployment, volumes)
    return find_missing_dumps(volumes, dumped=dumped)


def _dump_sleeper(deployment: Deployment, volumes: Sequence[Volume]) -> list[VolumeWriter]:
    """Wake a deployment for its backup commands, and return the services whose command has succeeded."""
    dumped, woken_at = [], timezone.now()
    try:
        _wake(deployment)
        for writer in find_running_writers(volumes):
            if writer.wishes.command and writer.allocation.deployment_id == deployment.pk:
                _run_command_when_ready(writer)
                dumped.append(writer)
    except (FileOperationError, Refusal, OpenFailedError, ExecutorError) as error:
        record_timeline_event(deployment, EventKind.NOTICE, BackupWithoutDump(str(error)[:FIELD_MAX]))
    if resume_sleep(deployment.pk, unused_since=woken_at):
        _wait_until_stopped(deployment)  # files that are read during a shutdown may not fit together
    return dumped


def _wake(deployment: Deployment) -> None:
    def has_settled() -> bool:
        return deployment.status in (states.RUNNING, *states.TERMINAL) or deployment.queued_at is not None

    _wait_until_stopped(deployment)  # it may still be falling asleep
    wake_sleeping_deployment(deployment.pk, "a backup")
    _wait_until(deployment, has_settled)
    if deployment.status != states.RUNNING:
        raise FileOperationError("not_woken", f"it did not wake: {deployment.reason or deployment.status}")


def _wait_until_stopped(deployment: Deployment) -> None:
    _wait_until(deployment, lambda: deployment.completed_at is not None or not deployment.stopping)


def _wait_until(deployment: Deployment, condition: Callable[[], bool]) -> None:
    """Reload a deployment until the condition holds, for at most as long as a visitor waits for a wake."""
    deadline = time.monotonic() + NUMBERS.visit_wake_s
    deployment.refresh_from_db()
    while not condition() and time.monotonic() < deadline:
        sleep_unless_stopping(POLL_S)
        deployment.refresh_from_db()


def _run_command_when_ready(writer: VolumeWriter) -> None:
    """Repeat a failing command for a while: without a health check, a database runs before it takes connections."""
    deadline = time.monotonic() + NUMBERS.backup_ready_s
    while True:
        try:
            return _run_command(writer)
        except FileOperationError:
            if time.monotonic() >= deadline:
                raise
        sleep_unless_stopping(RETRY_S)


def _run_command(writer: VolumeWriter) -> None:
    """Run the command of a service. Its output may hold secrets, so no message has it."""
    within_s = writer.wishes.timeout_ns / 1e9 or NUMBERS.backup_command_s
    terminal = AllocationTerminals().open(writer.allocation.pk, ExecCommand(argv=writer.wishes.command))
    with TimedCommand(terminal, within_s) as running:
        code = running.finish()
    if running.timed_out:
        raise FileOperationError(
            "command_failed",
            f"the backup command of {writer} took more than {within_s:g} s: raise its timeout",
        )
    if code != 0:
        how = "was cut off" if code is None else f"ended with exit code {code}"
        raise FileOperationError(
            "command_failed", f"the backup command of {writer} {how}; {DMS} exec shows what it prints"
        )


def build_mount_view_command(folder: Path) -> tuple[str, ...]:
    """Return the words before a command that give it this view of a folder."""
    return shutil.which("unshare") or "unshare", "--mount", "/bin/sh", "-c", MOUNT, "sh", str(folder)


@functools.cache
def can_create_mount_view() -> bool:
    """Say whether this process can make such a view. That takes the right to mount, and Linux 5.10."""
    with tempfile.TemporaryDirectory() as name:
        (link := Path(name, "link")).symlink_to("/")
        probe = [
            *build_mount_view_command(link.parent),
            "/bin/sh",
            "-c",
            'test -h "$0" && ! test -d "$0"',
            str(link),
        ]
        try:
            return subprocess.run(probe, capture_output=True, timeout=PROBE_S, check=False).returncode == 0
        except OSError, subprocess.TimeoutExpired:
            return False
