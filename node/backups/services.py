"""Writes the site's backups as rows: the repository and its times, the runs, and the snapshots."""

import json
import secrets
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import asdict, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Final

from django.conf import settings
from django.db import transaction
from django.db.models import F
from django.urls import reverse
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.key.custody import seal_secret
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.backups.messages import BackupSettingsRequest
from node.backups.models import BackupRepository, BackupRun, Snapshot
from node.backups.rules import (
    CHANGED,
    CHANGED_WHILE_READ,
    KeepPolicy,
    ListedSnapshot,
    RepositoryKind,
    RepositoryLocation,
    SavedSnapshot,
    SnapshotTags,
    build_backup_setting_refusal,
    parse_repository_address,
    parse_ssh_host_key,
    select_snapshots_to_keep,
)
from node.backups.selectors import (
    PURPOSE,
    find_backup_repository,
    is_backup_overdue,
    list_unfinished_backup_runs,
    parse_backup_schedule,
    require_backup_repository,
    unseal_repository_location,
)
from node.models import Node, Volume
from node.notices.rules import Kind as Notice
from node.notices.rules import fingerprint_errors
from node.notices.services import mark_cause_resolved, mark_causes_resolved_except, notify_operators
from node.outside import OUTSIDE
from node.pages.live import publish_live_update
from node.periodic.rules import Recurrence, parse_time_zone
from node.selectors import host_node
from node.wake import enqueue_on_commit

NIGHTLY: Final = "0 3 * * *"
CREDENTIAL_FIELDS: Final = ("access_key", "secret_key", "region", "ssh_key", "host_key")
SCHEDULE_FIELDS: Final = ("schedule", "time_zone", "keep_daily", "keep_weekly", "keep_monthly")

WORK: Final = "dmsweb.backup.tasks.work"
QUEUE: Final = "monitor"
OVERDUE: Final = "overdue"
ERRORS_MAX: Final = 20
VERIFICATION_RETRY_S: Final = 24 * 3_600.0
Kind, State = BackupRun.Kind, BackupRun.State
TITLES: Final = {
    Kind.BACKUP.value: "The backup failed",
    Kind.PROOF.value: "The restore test of the backups failed",
}

# restic 0.14 tells only so much of a new snapshot's id.
SHORT_ID_LENGTH: Final = 8


def seal_repository_location(location: RepositoryLocation) -> bytes:
    """Return a repository's key and credentials as its row holds them."""
    return seal_secret(json.dumps(asdict(location)).encode(), PURPOSE)


def read_site_did_column() -> str:
    """Return the DID of the site. A backup may come before the migrations, so this reads one column."""
    return Node.objects.order_by("created_at", "pk").values_list("identity__did", flat=True).first() or ""


def build_volume_snapshot_tags(volume: Volume, *, reason: str, incomplete: bool = False) -> SnapshotTags:
    """Return the tags for a snapshot of a volume."""
    owner = volume.owner.did if volume.owner else ""
    mark = "yes" if incomplete else ""
    return SnapshotTags(
        read_site_did_column(), str(reason), str(volume.node_id), volume.folder, volume.name, owner, mark
    )


def record_snapshot(
    saved: SavedSnapshot, *, reason: str, volume: Volume | None = None, incomplete: str = ""
) -> Snapshot:
    """Write the row of a new snapshot of a volume, or of the site."""
    row = Snapshot(
        restic_id=saved.id, root=saved.root, reason=reason, files=saved.files, incomplete=incomplete
    )
    row.size_bytes, row.added_bytes = saved.size_bytes, saved.added_bytes
    if volume is not None:
        row.node_id, row.owner_id = volume.node_id, volume.owner_id
        row.folder, row.name = volume.folder, volume.name
        # Somebody may have deleted the volume while restic read it.
        row.volume = Volume.objects.filter(pk=volume.pk).first()
        row.used_bytes = row.volume.used_bytes if row.volume and row.volume.measured_at else None
    # A comparison with the repository may have found the snapshot first.
    Snapshot.objects.filter(restic_id__startswith=saved.id).delete()
    row.save()
    return row


def configure_backup_repository(request: BackupSettingsRequest) -> str:
    """Store all that the request names or, after a fault, nothing. Return the key if the site has made one.

    A new address or credential is tried first, and an address without a repository gets one.
    """
    row = find_backup_repository() or BackupRepository(schedule=NIGHTLY)
    _apply_schedule_fields(row, request)
    earlier_id, generated_key = row.restic_id, ""
    if not row.pk or any(getattr(request, name) for name in ("address", "key", *CREDENTIAL_FIELDS)):
        location = _merge_location(row, request)
        if not location.key:
            generated_key = "-".join(secrets.token_hex(4) for _ in range(5))
            location = replace(location, key=generated_key)
        _validate_location(location)
        if location.address != row.address:
            _refuse_while_running()
        assert OUTSIDE.repository_open is not None
        row.restic_id = OUTSIDE.repository_open(location)
        row.address, row.sealed = location.address, seal_repository_location(location)
    with transaction.atomic():
        if not earlier_id and find_backup_repository():
            hint = "look at the present settings, and change them"
            raise Refusal("exists", "somebody has set up backups in the meantime", status=409, hint=hint)
        row.save(
            update_fields=["address", "sealed", "restic_id", "backup_at", *SCHEDULE_FIELDS]
            if row.pk
            else None
        )
        if row.restic_id != earlier_id:
            _clear_history()
            BackupRepository.objects.update(proof_at=None)
    return generated_key


@transaction.atomic
def forget_backup_repository() -> None:
    """Forget the repository with its key. Its files stay where they are."""
    _refuse_while_running()
    _clear_history()
    BackupRepository.objects.all().delete()


def _apply_schedule_fields(row: BackupRepository, request: BackupSettingsRequest) -> None:
    before = (row.schedule, row.time_zone) if row.pk else None
    for name in SCHEDULE_FIELDS:
        if (value := getattr(request, name)) is not None:
            setattr(row, name, value)
    try:
        row.time_zone = parse_time_zone(row.time_zone or "UTC").key
        row.schedule = Recurrence.parse(row.schedule, row.time_zone).text if row.schedule.strip() else ""
    except Refusal as refusal:
        field = "schedule" if refusal.code == "invalid_schedule" else "time_zone"
        raise build_backup_setting_refusal(field, refusal.detail, refusal.hint) from None
    if before != (row.schedule, row.time_zone):
        recurrence = parse_backup_schedule(row)
        row.backup_at = recurrence.compute_next_due(timezone.now()) if recurrence else None


def _merge_location(row: BackupRepository, request: BackupSettingsRequest) -> RepositoryLocation:
    """Return the request over the stored settings. The key stays, but no other server gets stored credentials."""
    address = (request.address or row.address).strip()
    new = parse_repository_address(address)
    stored = unseal_repository_location(row) if row.pk else RepositoryLocation(address, "")
    if replace(parse_repository_address(stored.address), path="") != replace(new, path=""):
        stored = RepositoryLocation(address, stored.key)
    overrides = {
        name: value.strip() for name in ("key", *CREDENTIAL_FIELDS) if (value := getattr(request, name))
    }
    if new.kind is RepositoryKind.SFTP and "host_key" in overrides:
        overrides["host_key"] = parse_ssh_host_key(overrides["host_key"])
    return replace(stored, address=address, **overrides)


def _validate_location(location: RepositoryLocation) -> None:
    address = location.validate()
    home = settings.DMS_HOME.root.resolve()
    if address.kind is RepositoryKind.FOLDER and Path(address.path).resolve().is_relative_to(home):
        raise build_backup_setting_refusal(
            "address", "the folder is in the site's home, and would be lost with it", "choose another disk"
        )


def _refuse_while_running() -> None:
    if run := list_unfinished_backup_runs().filter(state=BackupRun.State.RUNNING).first():
        hint = "try again when it has ended"
        raise Refusal("backup_runs", f"a {run.kind} is using the repository", status=409, hint=hint)


def _clear_history() -> None:
    """Delete what is known about the former repository. The next backup learns the snapshots of the new one."""
    Snapshot.objects.all().delete()
    BackupRun.objects.all().delete()
    mark_causes_resolved_except(Notice.BACKUP_FAILED, keys=())


@transaction.atomic
def request_backup_run(kind: str, *, scheduled: bool = False) -> BackupRun:
    """Ask for a backup or a proof. If one has not ended yet, return that one."""
    require_backup_repository()
    if kind == Kind.PROOF and not scheduled and not Snapshot.objects.filter(name="").exists():
        hint = f"make one first: {DMS} site backups now"
        raise Refusal("no_backup", "there is no backup to test", status=409, hint=hint)
    run, _ = BackupRun.objects.get_or_create(kind=kind, ended_at=None, defaults={"scheduled": scheduled})
    enqueue_on_commit(WORK, queue=QUEUE)
    _announce_change()
    return run


def request_due_backup_runs(now: datetime) -> None:
    """Ask for what is due. After a pause of the site, that is one backup for all the times that were missed."""
    if (row := find_backup_repository()) is None:
        return
    if is_backup_overdue(row, now):
        text = "It has not ended, hours after its time."
        notify_operators(
            Notice.BACKUP_FAILED, key=OVERDUE, title="The backup is overdue", text=text, path=_get_page_path()
        )
    if row.backup_at and (recurrence := parse_backup_schedule(row)):
        _request_run_if_due(Kind.BACKUP, "backup_at", row.backup_at, recurrence.compute_next_due(now), now)
    if row.proof_at:
        _request_run_if_due(
            Kind.PROOF, "proof_at", row.proof_at, now + timedelta(seconds=NUMBERS.backup_proof_s), now
        )


def _request_run_if_due(kind: str, column: str, due: datetime, following: datetime, now: datetime) -> None:
    # A time beyond the following one comes from a clock that was wrong.
    if now < due <= following:
        return
    with transaction.atomic():
        if BackupRepository.objects.filter(**{column: due}).update(**{column: following}) and due <= now:
            request_backup_run(kind, scheduled=True)


def start_next_backup_run() -> BackupRun | None:
    """Return the oldest run that has not ended, and count the try. Only one worker of a home calls this at a time."""
    if run := list_unfinished_backup_runs().order_by("pk").first():
        run.state, run.tries = State.RUNNING, run.tries + 1
        list_unfinished_backup_runs().filter(pk=run.pk).update(state=run.state, tries=run.tries)
    return run


def report_backup_progress(run: BackupRun, step: str) -> None:
    """Show the step that a run is taking."""
    list_unfinished_backup_runs().filter(pk=run.pk).update(summary=step)
    _announce_change()


def requeue_backup_run(run: BackupRun) -> None:
    """Give a run back, because its worker stops. That try does not count."""
    list_unfinished_backup_runs().filter(pk=run.pk).update(
        state=State.WANTED, tries=F("tries") - 1, summary=""
    )


@transaction.atomic
def finish_backup_run(run: BackupRun, summary: str, errors: Sequence[str] = ()) -> None:
    """End a run, which has failed if it has faults. Runs in a row with the same faults are one notice.

    The notice has the summary. It has no fault, because one may quote the output of a workload.
    """
    now, more = timezone.now(), len(errors) - ERRORS_MAX
    lines = [" ".join(error.replace("\0", "").split()) for error in errors[:ERRORS_MAX]]
    ended = {"state": State.FAILED if errors else State.DONE, "summary": summary, "ended_at": now}
    text = "\n".join(lines + [f"and {more} more"] * (more > 0))
    if not list_unfinished_backup_runs().filter(pk=run.pk).update(faults=text, **ended):
        return
    if errors:
        notice_text = f"{summary[:1].upper()}{summary[1:]}."
        key = f"{run.kind}:{fingerprint_errors(*lines)}"
        notify_operators(
            Notice.BACKUP_FAILED, key=key, title=TITLES[run.kind], text=notice_text, path=_get_page_path()
        )
    else:
        mark_causes_resolved_except(Notice.BACKUP_FAILED, keys=(), prefix=run.kind)
    rows = BackupRepository.objects.all()
    if run.kind == Kind.PROOF:
        wait_s = min(VERIFICATION_RETRY_S, NUMBERS.backup_proof_s) if errors else NUMBERS.backup_proof_s
        rows.update(proof_at=now + timedelta(seconds=wait_s), proofs=F("proofs") + int(not errors))
    else:
        mark_cause_resolved(Notice.BACKUP_FAILED, key=OVERDUE)
        if Snapshot.objects.filter(name="").exists():
            rows.filter(proof_at=None).update(proof_at=now)  # the first backup is proved at once
    _announce_change()


def _get_page_path() -> str:
    return reverse("backups")


def _announce_change() -> None:
    publish_live_update(f"node.{host_node().pk}")


@transaction.atomic
def sync_snapshot_rows(snapshots: Sequence[ListedSnapshot], *, listed_at: datetime) -> int:
    """Give each snapshot of this site a row. Delete the rows whose snapshot is gone, and return how many.

    Rows are missing after a restore, and when a worker was killed right after restic's end.
    """
    site = read_site_did_column()
    unknown = {
        snapshot.id[:SHORT_ID_LENGTH]: snapshot for snapshot in snapshots if snapshot.tags.site == site
    }
    gone = 0
    for row in Snapshot.objects.only("restic_id", "created_at"):
        if unknown.pop(row.restic_id[:SHORT_ID_LENGTH], None) is None and row.created_at < listed_at:
            row.delete()
            gone += 1
    Snapshot.objects.bulk_create(
        _build_snapshot_row(snapshot)
        for snapshot in unknown.values()
        if snapshot.tags.reason in Snapshot.Reason.values
    )
    return gone


def _build_snapshot_row(stored: ListedSnapshot) -> Snapshot:
    tags = stored.tags
    row = Snapshot(restic_id=stored.id, root=stored.root, reason=tags.reason, created_at=stored.at)
    if tags.incomplete == CHANGED:
        row.incomplete = CHANGED_WHILE_READ
    elif tags.incomplete:
        row.incomplete = "the backup command of its service has made no dump of the latest writes"
    if tags.name:
        row.folder, row.name = tags.folder, tags.name
        row.node = Node.known.filter(pk=tags.node).first()
        row.owner = Identity.objects.filter(did=tags.owner).first()
        # A younger volume only has the name of the one that was saved.
        same = Volume.objects.filter(node=row.node, folder=tags.folder, name=tags.name)
        row.volume = same.filter(created_at__lte=stored.at).first()
    return row


@transaction.atomic
def expire_snapshots(
    repository: BackupRepository, snapshots: Sequence[ListedSnapshot], *, now: datetime
) -> list[str]:
    """Delete the rows that the keep rules drop, and return the snapshots that restic must forget.

    Among them are unfinished ones, such as the first pass over a volume, which a killed worker has left.
    """
    recent = timedelta(seconds=NUMBERS.backup_recent_s)
    keep = KeepPolicy(repository.keep_daily, repository.keep_weekly, repository.keep_monthly, recent)
    series: defaultdict[object, list[Snapshot]] = defaultdict(list)
    for row in Snapshot.objects.all():
        # A new volume with the name of a deleted one must not push that one's snapshots out.
        series[row.volume_id or (row.node_id, row.folder, row.name)].append(row)
    dropped: list[str] = []
    for rows in series.values():
        times, ended = [row.created_at for row in rows], bool(rows[0].name and not rows[0].volume_id)
        staying = select_snapshots_to_keep(
            times, keep, now=now, zone=parse_time_zone(repository.time_zone), ended=ended
        )
        if not ended:  # incomplete backups never push the last complete one out
            staying.update([row.created_at for row in rows if not row.incomplete][:1])
        for row in (row for row in rows if row.created_at not in staying):
            dropped.append(row.restic_id)
            row.delete()
    site, before = read_site_did_column(), now - timedelta(seconds=NUMBERS.backup_step_s)
    own = (snapshot for snapshot in snapshots if snapshot.tags.site == site and snapshot.at < before)
    return dropped + [snapshot.id for snapshot in own if snapshot.tags.reason not in Snapshot.Reason.values]
