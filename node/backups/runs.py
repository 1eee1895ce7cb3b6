"""Begins and ends backups and proofs, and tells the operators about those that fail."""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import F
from django.urls import reverse
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.backups.models import BackupRepository, BackupRun, Snapshot
from node.backups.selectors import (
    find_backup_repository,
    is_backup_overdue,
    list_unfinished_backup_runs,
    parse_backup_schedule,
    require_backup_repository,
)
from node.notices.rules.causes import fingerprint_errors
from node.notices.rules.kinds import Kind as Notice
from node.notices.services import mark_cause_resolved, mark_causes_resolved_except, notify_operators
from node.pages.live import publish_live_update
from node.selectors import host_node
from node.wake import enqueue_on_commit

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
