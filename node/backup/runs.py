"""Begins and ends backups and proofs, and tells the operators about those that fail."""

from __future__ import annotations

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
from node.backup.models import BackupRepository, BackupRun, Snapshot
from node.backup.selectors import is_overdue, open_runs, recurrence_of, repository, repository_get
from node.notice.rules.causes import cause_of
from node.notice.rules.kinds import Kind as Notice
from node.notice.services import mended, mended_except, notify_operators
from node.pages.live import changed
from node.selectors import host_node
from node.wake import wake

WORK: Final = "dmsweb.backup.tasks.work"
QUEUE: Final = "monitor"
OVERDUE: Final = "overdue"
FAULTS_MAX: Final = 20
PROOF_AGAIN_S: Final = 24 * 3_600.0
Kind, State = BackupRun.Kind, BackupRun.State
TITLES: Final = {Kind.BACKUP.value: "The backup failed", Kind.PROOF.value: "The proof of the backups failed"}


@transaction.atomic
def run_request(kind: str, *, scheduled: bool = False) -> BackupRun:
    """Ask for a backup or a proof. If one has not ended yet, return that one."""
    repository_get()
    if kind == Kind.PROOF and not scheduled and not Snapshot.objects.filter(name="").exists():
        hint = f"make one first: {DMS} backups now"
        raise Refusal("no_backup", "there is no backup to prove", status=409, hint=hint)
    run, _ = BackupRun.objects.get_or_create(kind=kind, ended_at=None, defaults={"scheduled": scheduled})
    wake(WORK, queue=QUEUE)
    _show()
    return run


def runs_look(now: datetime) -> None:
    """Ask for what is due. After a pause of the site, that is one backup for all the times that were missed."""
    if (row := repository()) is None:
        return
    if is_overdue(row, now):
        text = "It has not ended, hours after its time."
        notify_operators(
            Notice.BACKUP_FAILED, key=OVERDUE, title="The backup is overdue", text=text, path=_page()
        )
    if row.backup_at and (recurrence := recurrence_of(row)):
        _ask_if_due(Kind.BACKUP, "backup_at", row.backup_at, recurrence.after(now), now)
    if row.proof_at:
        _ask_if_due(
            Kind.PROOF, "proof_at", row.proof_at, now + timedelta(seconds=NUMBERS.backup_proof_s), now
        )


def _ask_if_due(kind: str, column: str, due: datetime, following: datetime, now: datetime) -> None:
    # A time beyond the following one comes from a clock that was wrong.
    if now < due <= following:
        return
    with transaction.atomic():
        if BackupRepository.objects.filter(**{column: due}).update(**{column: following}) and due <= now:
            run_request(kind, scheduled=True)


def run_begin() -> BackupRun | None:
    """Return the oldest run that has not ended, and count the try. Only one worker of a home calls this at a time."""
    if run := open_runs().order_by("pk").first():
        run.state, run.tries = State.RUNNING, run.tries + 1
        open_runs().filter(pk=run.pk).update(state=run.state, tries=run.tries)
    return run


def run_say(run: BackupRun, step: str) -> None:
    """Show the step that a run is taking."""
    open_runs().filter(pk=run.pk).update(summary=step)
    _show()


def run_leave(run: BackupRun) -> None:
    """Give a run back, because its worker stops. That try does not count."""
    open_runs().filter(pk=run.pk).update(state=State.WANTED, tries=F("tries") - 1, summary="")


@transaction.atomic
def run_end(run: BackupRun, summary: str, faults: Sequence[str] = ()) -> None:
    """End a run, which has failed if it has faults. Runs in a row with the same faults are one notice.

    The notice has the summary. It has no fault, because one may quote the output of a workload.
    """
    now, more = timezone.now(), len(faults) - FAULTS_MAX
    lines = [" ".join(one.replace("\0", "").split()) for one in faults[:FAULTS_MAX]]
    ended = {"state": State.FAILED if faults else State.DONE, "summary": summary, "ended_at": now}
    text = "\n".join(lines + [f"and {more} more"] * (more > 0))
    if not open_runs().filter(pk=run.pk).update(faults=text, **ended):
        return
    if faults:
        said = f"{summary[:1].upper()}{summary[1:]}."
        key = f"{run.kind}:{cause_of(*lines)}"
        notify_operators(Notice.BACKUP_FAILED, key=key, title=TITLES[run.kind], text=said, path=_page())
    else:
        mended_except(Notice.BACKUP_FAILED, keys=(), prefix=run.kind)
    rows = BackupRepository.objects.all()
    if run.kind == Kind.PROOF:
        wait_s = min(PROOF_AGAIN_S, NUMBERS.backup_proof_s) if faults else NUMBERS.backup_proof_s
        rows.update(proof_at=now + timedelta(seconds=wait_s), proofs=F("proofs") + int(not faults))
    else:
        mended(Notice.BACKUP_FAILED, key=OVERDUE)
        if Snapshot.objects.filter(name="").exists():
            rows.filter(proof_at=None).update(proof_at=now)  # the first backup is proved at once
    _show()


def _page() -> str:
    return reverse("backups")


def _show() -> None:
    changed(f"node.{host_node().pk}")
