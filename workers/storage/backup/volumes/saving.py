"""Saves volumes: runs the commands of their services, pauses those that ask for it, and hands the files to restic."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from django.conf import settings
from redis import RedisError

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.access.worker_interfaces import ExecCommand, OpenFailedError
from deployments.models import VolumeBackup
from deployments.rules.browsing import PAUSE
from deployments.rules.events import EventKind
from deployments.services.timeline import record_timeline_event
from deployments.storage.backup.dumps import (
    describe_missing_dump,
    find_fallback_volumes,
    find_service_writers,
)
from deployments.storage.backup.selectors import VolumeWriter, explain_backup_blocker, list_volume_writers
from deployments.storage.backup.services import record_backup_outcome, report_completeness
from node.backup.models import Snapshot
from node.backup.services import build_volume_snapshot_tags, record_snapshot
from node.models import Volume
from node.selectors import local_node
from node.volume.services import rename_pending_volume_folders
from node.workers.stopping import raise_if_stopping
from workers.executors.base import ExecutorError
from workers.storage.backup.access import site_restic
from workers.storage.backup.volumes import owners
from workers.storage.backup.volumes.dumping import find_running_writers, make_dumps
from workers.storage.backup.volumes.mirror import Mirror, mirror_drop, mirrors_trim, turn_with
from workers.storage.backup.volumes.running import Running
from workers.storage.backup.volumes.straight import has_views, view_of
from workers.storage.browse.tree import Fault
from workers.storage.transfer.ends import Ends
from workers.storage.volume.folders import folder_of, set_aside
from workers.streams.terminals import AllocationTerminals

logger = logging.getLogger(__name__)
FAULTS: Final = (Fault, Refusal, OpenFailedError, OSError, RedisError, ExecutorError)
TRIES: Final = 3


@dataclass(frozen=True, slots=True)
class Outcome:
    """The new snapshot of a volume, or why there is none."""

    volume: Volume
    snapshot: Snapshot | None = None
    fault: str = ""
    missing_dumps: Sequence[VolumeWriter] = ()


def volumes_save(volumes: Sequence[Volume], *, reason: str) -> Iterator[Outcome]:
    """Save volumes, one after the other. Those of one service share its command and its pause."""
    groups: dict[int | str, list[Volume]] = {}
    for volume in sorted(volumes, key=lambda volume: volume.pk):
        writers = (*list_volume_writers(volume), *find_service_writers(volume))
        asking = (writer.allocation.pk for writer in writers if writer.wishes.command or writer.wishes.pause)
        groups.setdefault(next(asking, volume.pk), []).append(volume)
    handled = set(volumes)
    for group in groups.values():
        outcomes = _save_in_turn(group, reason)
        yield from outcomes
        missing = next((outcome.missing_dumps for outcome in outcomes if outcome.missing_dumps), ())
        for volume in find_fallback_volumes(missing):
            if volume not in handled:
                handled.add(volume)
                yield from _save_in_turn([volume], reason, instead_of=missing)


def _save_in_turn(
    group: Sequence[Volume], reason: str, *, instead_of: Sequence[VolumeWriter] = ()
) -> list[Outcome]:
    """Save a group once no other backup reads it. `instead_of`: the services whose missing dumps it stands in for."""
    with ExitStack() as turns:
        for volume in group:
            turns.enter_context(turn_with(volume))
        asked = dict(VolumeBackup.objects.filter(volume__in=group).values_list("volume", "asked_at"))
        # The backups before this one may have taken hours.
        rows = Volume.objects.filter(pk__in=[volume.pk for volume in group], delete_wanted=False)
        outcomes = _saved(list(rows.select_related("node", "owner")), reason, instead_of)
        for outcome in outcomes:
            if outcome.snapshot and not instead_of:
                report_completeness(outcome.volume, outcome.snapshot)
            record_backup_outcome(
                outcome.volume, requested_at=asked.get(outcome.volume.pk), error=outcome.fault
            )
    mirrors_trim()
    return outcomes


def asked_save(owner_id: int) -> None:
    """Save the volumes of one owner for which somebody has asked."""
    rows = VolumeBackup.objects.filter(volume__owner=owner_id, volume__delete_wanted=False).exclude(
        asked_at=None
    )
    while first := rows.order_by("asked_at").first():
        volumes = [row.volume for row in rows.filter(reason=first.reason).select_related("volume__node")]
        for one in volumes_save(volumes, reason=first.reason):
            if one.fault:
                logger.warning("the backup of the volume %s: %s", one.volume.name, one.fault)


def _saved(group: list[Volume], reason: str, instead_of: Sequence[VolumeWriter]) -> list[Outcome]:
    refused = [Outcome(volume, fault=why) for volume in group if (why := explain_backup_blocker(volume))]
    group = [volume for volume in group if all(volume != one.volume for one in refused)]
    try:
        site_restic()
        missing_dumps = instead_of or make_dumps(group)
        pauses = any(one.wishes.pause for volume in group for one in list_volume_writers(volume))
        folders = _mirrored(group if pauses else [volume for volume in group if not _is_straight(volume)])
    except Exception as fault:  # whatever one machine answers, the other volumes get their backups
        raise_if_stopping()
        if not isinstance(fault, FAULTS):
            logger.exception("a backup of volumes")
        for volume in group if getattr(fault, "code", "") == "no_room" else ():
            mirror_drop(volume)
        return refused + [Outcome(volume, fault=str(fault)) for volume in group]
    return refused + [_stored(volume, folders.get(volume.pk), reason, missing_dumps) for volume in group]


def _is_straight(volume: Volume) -> bool:
    return volume.node_id == local_node().pk and owners.is_root() and has_views()


def _mirrored(group: Sequence[Volume]) -> dict[int, Path]:
    """Bring the mirrors of volumes up to date, and return their folders by the ids of the volumes."""
    until = time.monotonic() + NUMBERS.backup_step_s

    def in_time() -> None:
        if time.monotonic() > until:
            raise Fault(
                "too_slow", f"its files have not reached the host node within {NUMBERS.backup_step_s:g} s"
            )

    ends = Ends(in_time)
    with ExitStack() as stack:
        mirrors = {volume.pk: Mirror(volume, ends, stack) for volume in group}
        for mirror in mirrors.values():
            mirror.update(last=False)
        if any(one.wishes.pause for volume in group for one in list_volume_writers(volume)):
            _settle(group, list(mirrors.values()), ends)
    return {key: mirror.folder for key, mirror in mirrors.items()}


def _settle(group: Sequence[Volume], mirrors: Sequence[Mirror], ends: Ends) -> None:
    """Make the mirrors show one moment. A pause lasts only for what has changed since the pass before it."""
    for _ in range(TRIES):
        for mirror in mirrors:
            mirror.update(last=False)
        writers = find_running_writers(group)
        with _paused([one for one in writers if one.wishes.pause], ends):
            for mirror in mirrors:
                mirror.update(last=True)
            # A service that has asked for no pause may write on. One that has just started must not.
            if not all(one.wishes.pause for one in writers) or all(one.is_steady() for one in mirrors):
                return
    raise Fault("unsteady", "something wrote to the volume although its service was paused")


@contextmanager
def _paused(writers: Sequence[VolumeWriter], ends: Ends) -> Iterator[None]:
    """Pause services for the time of the block. Raise Fault unless each pause has lasted to its end."""
    began, within_s = time.monotonic(), NUMBERS.backup_pause_s
    with ExitStack() as stack:
        pauses = []
        for writer in writers:
            terminal = AllocationTerminals().open(writer.allocation.pk, ExecCommand(files=PAUSE, argv=("/",)))
            pauses.append(stack.enter_context(Running(terminal, within_s)))
            if not pauses[-1].begun(ends.look):
                raise Fault("not_paused", f"{writer} could not be paused")
        yield
        codes = [one.finish(ends.look) for one in pauses]
    for writer, code in zip(writers, codes, strict=True):
        row, took_s = writer.allocation, time.monotonic() - began
        record_timeline_event(
            row.deployment,
            EventKind.EXEC,
            f"{row} was paused for a backup for {took_s:.1f} s",
            allocation=row,
        )
        if code != 0:
            text = (
                f"the pause of {writer} ended before the last changes were read; it may last {within_s:g} s"
            )
            raise Fault("pause_ended", text)


def _stored(
    volume: Volume, mirror: Path | None, reason: str, missing_dumps: Sequence[VolumeWriter]
) -> Outcome:
    """Have restic save the mirror of a volume, or without one the volume itself."""
    home = settings.DMS_HOME.root
    try:
        restic, folder = site_restic(), mirror or folder_of(home, volume.folder, volume.name)
        if mirror is None:
            mirror_drop(volume)
            rename_pending_volume_folders(
                volume.node, partial(set_aside, home), volume.owner
            )  # a copy may have replaced it
            if not folder.is_dir():
                raise Fault("gone", "its files are gone")
            restic = replace(restic, wrap=view_of(folder))
        saved = restic.backup(
            folder, build_volume_snapshot_tags(volume, reason=reason, incomplete=bool(missing_dumps))
        )
        if why := _spoiled(volume, saved.unread, straight=mirror is None):
            site_restic().forget([saved.id])
            raise Fault("not_saved", why)
    except FAULTS as fault:
        raise_if_stopping()
        return Outcome(volume, fault=str(fault))
    incomplete = "; ".join(map(describe_missing_dump, missing_dumps))
    snapshot = record_snapshot(saved, reason=reason, volume=volume, incomplete=incomplete)
    return Outcome(volume, snapshot, missing_dumps=missing_dumps)


def _spoiled(volume: Volume, unread: Sequence[str], *, straight: bool) -> str:
    """Return why a new snapshot must not count; empty if it may."""
    same = Volume.objects.filter(pk=volume.pk, name=volume.name, copy_key=volume.copy_key)
    if not same.filter(delete_wanted=False).exists():
        return "it was deleted or replaced during its backup"
    if straight and (started := [one for one in list_volume_writers(volume) if one.wishes.pause]):
        return f"{started[0]} needs a pause, and has started during the backup"
    return f"{len(unread)} of its files could not be read" if unread else ""
