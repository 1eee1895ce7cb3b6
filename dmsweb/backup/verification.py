"""Proves the backups: checks the repository, restores snapshots into a scratch place, and compares their files."""

import shutil
from collections.abc import Callable, Iterator

from django.db.models import F, Max
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.backup import archive
from node.backups.models import Snapshot
from node.backups.selectors import require_backup_repository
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
