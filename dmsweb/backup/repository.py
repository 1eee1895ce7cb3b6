"""Saves the site and its volumes in the repository, and deletes what the keep rules drop."""

import os
from collections.abc import Callable
from datetime import timedelta

from django.conf import settings
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.backups.selectors import describe_skipped_volumes, list_volumes_to_back_up
from deployments.backups.services import report_unsavable_volumes
from dmsweb.backup import archive
from dmsweb.backup.contents import UNREADABLE
from dmsweb.backup.datasets import list_dataset_folders
from dmsweb.backup.writer import BackupOptions, collect_backup_files, link_files
from node.backups.models import BackupRun, Snapshot
from node.backups.rules.restic_errors import FULL
from node.backups.rules.tags import SnapshotTags
from node.backups.selectors import require_backup_repository
from node.backups.services import read_site_did_column, record_snapshot
from node.backups.snapshots import expire_snapshots
from node.machines.rules.quantities import format_byte_size
from node.pages.rules.formats import format_count
from workers.backups.access import open_site_repository, reconcile_snapshots, use_scratch_folder
from workers.backups.restic import Restic
from workers.backups.snapshots import back_up_volumes


def run_repository_backup(run: BackupRun, report: Callable[[str], None]) -> tuple[str, list[str]]:
    """Do a backup, and return its summary and its faults. Raises Refusal if the site itself cannot be saved.

    A run that continues does not save again what it has saved.
    """
    report("opening the repository")
    restic = open_site_repository()
    snapshots, problems = reconcile_snapshots(restic)
    reason = Snapshot.Reason.SCHEDULE
    # The site may have been down for days in the middle of the run, and its clock may have been ahead.
    now, long = timezone.now(), timedelta(seconds=NUMBERS.backup_late_s)
    created = Snapshot.objects.filter(created_at__gte=max(run.created_at, now - long), reason=reason)
    created = created.exclude(pk__in=list(created.filter(created_at__gt=now).values_list("pk", flat=True)))
    if not created.filter(name="").exists():
        try:
            problems += _save_site(restic, report)
        except Refusal as refusal:
            if refusal.code != FULL:
                raise
            # No backup would ever get as far as the keep rules.
            report("deleting old backups, because a disk is full")
            restic.forget(expire_snapshots(require_backup_repository(), snapshots, now=timezone.now()))
            restic.prune()
            problems += _save_site(restic, report)
            snapshots = restic.list_snapshots()
    # The volumes that stand in for a missing dump are saved after it, so an interrupted run may lack them.
    done = set(created.filter(incomplete="").values_list("volume", flat=True))
    volumes = [volume for volume in list_volumes_to_back_up() if volume.pk not in done]
    report(f"saving {format_count(len(volumes), 'volume')}")
    failed = 0
    for number, outcome in enumerate(back_up_volumes(volumes, reason=reason), 1):
        if outcome.fault:
            failed += outcome.snapshot is None
            problems.append(f"{outcome.volume.name} of {outcome.volume.owner}: {outcome.fault}")
        report(f"saving volumes: {number} of {max(number, len(volumes))}")
    report_unsavable_volumes()
    rows = list(created.all())
    size, added = (sum(getattr(row, name) or 0 for row in rows) for name in ("size_bytes", "added_bytes"))
    saved = format_count(sum(1 for row in rows if row.name), "volume")
    summary = [
        f"saved the site and {saved} ({format_byte_size(size)}); the repository got {format_byte_size(added)}"
    ]
    summary += [f"{format_count(failed, 'volume')} could not be saved"] * bool(failed)
    if incomplete := [f"{row.name} of {row.owner}" for row in rows if row.incomplete]:
        summary.append(f"{format_count(len(incomplete), 'volume')} incomplete, such as {incomplete[0]}")
    if dropped := expire_snapshots(require_backup_repository(), snapshots, now=timezone.now()):
        report("deleting old backups")
        try:
            restic.forget(dropped)
            restic.prune()
        except Refusal as refusal:
            problems.append(f"old backups were not deleted: {refusal.detail_with_hint}")
    if problems and not failed:
        summary.append(f"it had {format_count(len(problems), 'fault')}")
    return "; ".join(summary + describe_skipped_volumes()[:5]), problems


def _save_site(restic: Restic, report: Callable[[str], None]) -> list[str]:
    """Save what `dms site backup FILE` has, each file as it is, so that restic finds what it has already."""
    home = settings.DMS_HOME
    with use_scratch_folder("site") as folder:
        options = BackupOptions(for_repository=True)
        backup = collect_backup_files(home, options, report, folder=folder, scratch=folder)
        report("saving the site")
        manifest, top = backup.manifest, folder / archive.TOP
        files = link_files(backup.files, top)
        (top / archive.MANIFEST).write_bytes(
            archive.encode_manifest(manifest | {"files": archive.compute_file_checksums(files)})
        )
        # restic drops the steps upwards, so that these lie in `archive.DATASETS_TOP`.
        datasets = [os.path.relpath(store, folder) for store in list_dataset_folders(home.root)]
        tags = SnapshotTags(read_site_did_column(), Snapshot.Reason.SCHEDULE.value)
        saved = restic.backup(top, tags, beside=datasets)
    record_snapshot(saved, reason=Snapshot.Reason.SCHEDULE)
    unread = [
        path
        for omission in manifest["left_out"]
        if omission["what"] == UNREADABLE
        for path in omission["paths"]
    ]
    return backup.problems + [f"the site cannot read its file {name}" for name in (*unread, *saved.unread)]
