"""The tasks that make and prove the site's backups. They run on the host node, which alone has the site's key."""

import logging
from typing import Final

from celery import shared_task
from django.utils import timezone

from capabilities.connections import close_database_connection
from capabilities.rules.refusal import Refusal
from dmsweb.backup.repository import run_repository_backup, verify_backups
from node.backups.models import BackupRun
from node.backups.selectors import list_unfinished_backup_runs
from node.backups.services import (
    QUEUE,
    WORK,
    Kind,
    finish_backup_run,
    report_backup_progress,
    request_due_backup_runs,
    requeue_backup_run,
    start_next_backup_run,
)
from node.workers.stopping import Interrupted
from workers.runtime.pool import Lane, send_once
from workers.runtime.task_locks import run_exclusively

logger = logging.getLogger(__name__)
RUNS: Final = Lane("backups of the site", 1)
TRIES_MAX: Final = 3


@shared_task(name="dmsweb.backup.tasks.look")
@run_exclusively
def sweep_site_backups() -> None:
    """Ask for the backup and the proof that are due, and continue a run whose worker has ended."""
    request_due_backup_runs(timezone.now())
    if list_unfinished_backup_runs().exists():
        send_once(WORK, queue=QUEUE)


@shared_task(name=WORK)
@RUNS()
@run_exclusively
def execute_backup_runs() -> None:
    """Do the runs that wait, one after the other."""
    while run := start_next_backup_run():
        try:
            summary, problems = _execute_run(run)
        except Interrupted:
            requeue_backup_run(run)
            raise
        finish_backup_run(run, summary, problems)
        request_due_backup_runs(timezone.now())


def _execute_run(run: BackupRun) -> tuple[str, list[str]]:
    def report(step: str) -> None:
        report_backup_progress(run, step)
        close_database_connection()

    if run.tries > TRIES_MAX:
        return "it was given up", [f"its worker was killed {TRIES_MAX} times: check the machine's memory"]
    try:
        return run_repository_backup(run, report) if run.kind == Kind.BACKUP else verify_backups(report)
    except Refusal as refusal:
        return refusal.detail.partition(" (")[0], [refusal.detail_with_hint]
    except OSError as error:
        return "a file cannot be read or written", [str(error)]
    except Exception:  # a run that stayed open would be tried without end, and nobody would be told
        logger.exception("the %s failed", run)
        return "the site has an error", ["the worker's log has the details"]
