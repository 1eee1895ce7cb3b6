"""The tasks that make and prove the site's backups. They run on the host node, which alone has the site's key."""

from __future__ import annotations

import logging
from typing import Final

from celery import shared_task
from django.utils import timezone

from capabilities.connections import close_database_connection
from capabilities.rules.refusal import Refusal
from dmsweb.backup.proof import prove
from dmsweb.backup.repository import back_up
from node.backup.models import BackupRun
from node.backup.runs import QUEUE, WORK, Kind, run_begin, run_end, run_leave, run_say, runs_look
from node.backup.selectors import open_runs
from node.workers.stopping import Interrupted
from workers.runtime.alone import alone
from workers.runtime.pool import Lane, send_once

logger = logging.getLogger(__name__)
RUNS: Final = Lane("backups of the site", 1)
TRIES_MAX: Final = 3


@shared_task
@alone
def look() -> None:
    """Ask for the backup and the proof that are due, and continue a run whose worker has ended."""
    runs_look(timezone.now())
    if open_runs().exists():
        send_once(WORK, queue=QUEUE)


@shared_task(name=WORK)
@RUNS()
@alone
def work() -> None:
    """Do the runs that wait, one after the other."""
    while run := run_begin():
        try:
            summary, faults = _result(run)
        except Interrupted:
            run_leave(run)
            raise
        run_end(run, summary, faults)
        runs_look(timezone.now())


def _result(run: BackupRun) -> tuple[str, list[str]]:
    def say(step: str) -> None:
        run_say(run, step)
        close_database_connection()

    if run.tries > TRIES_MAX:
        return "it was given up", [f"its worker was killed {TRIES_MAX} times: check the machine's memory"]
    try:
        return back_up(run, say) if run.kind == Kind.BACKUP else prove(say)
    except Refusal as refusal:
        return refusal.detail.partition(" (")[0], [refusal.detail_with_hint]
    except OSError as error:
        return "a file cannot be read or written", [str(error)]
    except Exception:  # a run that stayed open would be tried without end, and nobody would be told
        logger.exception("the %s failed", run)
        return "the site has an error", ["the worker's log has the details"]
