"""Saves the site and its volumes in the repository, verifies the snapshots, and applies the keep rules."""

import os
import shutil
from collections.abc import Callable, Iterator
from datetime import timedelta

from django.conf import settings
from django.db.models import F, Max
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.backups.selectors import describe_skipped_volumes, list_volumes_to_back_up
from deployments.backups.services import report_unsavable_volumes
from dmsweb.backup import archive
from dmsweb.backup.contents import UNREADABLE
from dmsweb.backup.rows import list_dataset_folders
from dmsweb.backup.writer import BackupOptions, collect_backup_files, link_files
from node.backups.models import BackupRun, Snapshot
from node.backups.rules import FULL, SnapshotTags
from node.backups.selectors import require_backup_repository
from node.backups.services import expire_snapshots, read_site_did_column, record_snapshot
from node.machines.rules.quantities import format_byte_size
from node.models import Volume
from node.pages.rules.formats import format_count
from workers.backups.access import (
    get_backup_work_path,
    open_site_repository,
    reconcile_snapshots,
    use_scratch_folder,
)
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


def verify_backups(report: Callable[[str], None]) -> tuple[str, list[str]]:
    """Do a proof, and return its summary and its faults. Raises Refusal for one that concerns the whole site."""
    report("opening the repository")
    restic = open_site_repository()
    _, problems = reconcile_snapshots(restic)
    site = Snapshot.objects.filter(name="").first()
    if site is None:
        raise Refusal(
            "no_backup", "the repository has no backup of the site", hint=f"{DMS} site backups now makes one"
        )
    volumes = list(_list_newest_snapshots())
    site_bytes = site.size_bytes or 0
    is_small = site_bytes + sum(size for _, size in volumes) <= NUMBERS.backup_proof_bytes
    parts = 1 if is_small else NUMBERS.backup_proof_parts
    part = require_backup_repository().proofs % parts + 1
    report("checking the repository")
    restic.check(part, parts)
    report("restoring the site")
    with_data = site_bytes <= NUMBERS.backup_proof_bytes and _fits_on_disk(site_bytes)
    _restore(restic, site, with_data=with_data)
    verified, total = 0, 0
    for snapshot, size in volumes:
        if not _fits_on_disk(size) or (total and total + size > NUMBERS.backup_proof_bytes):
            continue
        report(f"restoring the volume {snapshot.name}")
        total += size
        try:
            _restore(restic, snapshot)
            verified += 1
        except Refusal as refusal:
            problems.append(f"{snapshot.name} of {snapshot.owner}: {refusal.detail_with_hint}")
    volumes_text = (
        format_count(verified, "volume")
        if verified == len(volumes)
        else f"{verified} of {format_count(len(volumes), 'volume')}"
    )
    read = "all" if parts == 1 else f"part {part} of {parts}"
    site_text = "the site" if with_data else "the site, without its results and datasets,"
    summary = (
        f"restored and compared {site_text} and {volumes_text} "
        f"({format_byte_size(total)}); read {read} of the repository"
    )
    return summary + (f"; it had {format_count(len(problems), 'fault')}" if problems else ""), problems


def _fits_on_disk(size: int) -> bool:
    """Workloads need the disk more than a proof does."""
    return size <= shutil.disk_usage(get_backup_work_path()).free // 2


def _list_newest_snapshots() -> Iterator[tuple[Snapshot, int]]:
    """Yield the newest snapshot of each volume with its size; first those whose last proof is longest ago."""
    saved = Volume.objects.filter(snapshots__isnull=False).annotate(proved=Max("snapshots__proved_at"))
    for volume in saved.order_by(F("proved").asc(nulls_first=True), "pk"):
        if newest := volume.snapshots.select_related("owner").first():
            yield newest, volume.used_bytes if newest.size_bytes is None else newest.size_bytes


def _restore(restic: Restic, snapshot: Snapshot, *, with_data: bool = True) -> None:
    """Restore a snapshot, and compare each file with the checksums that the backup took."""
    skip = "" if with_data else "work/volumes"
    exclude = [f"/{archive.TOP}/{skip}", f"/{archive.DATASETS_TOP}"] if skip else []
    with use_scratch_folder("proof") as folder:
        restic.restore(snapshot.restic_id, folder, exclude=exclude, verify=True)
        if not snapshot.name:
            archive.read_backup_folder(folder / snapshot.root, skip=skip)
    Snapshot.objects.filter(pk=snapshot.pk).update(proved_at=timezone.now())
