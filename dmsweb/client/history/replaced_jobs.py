"""Remembers the jobs that a job at another site has replaced, and stops each at the next contact with its site.

    replaced/unstopped/<name>    the job's id and the address of its site
    replaced/stopped/<name>      the same file, once the site has been told

These are no rows of the history's database, which a person may delete, and which no command should open for this.
"""

import hashlib
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from capabilities.rules.atomic_files import PRIVATE, write_atomically
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.client.retry import is_outcome_unknown
from dmsweb.home import Home

FOLDER, UNSTOPPED, STOPPED = "replaced", "unstopped", "stopped"
JOB_REPLACED: Final = "job_replaced"
# The job has ended or is deleted, or the lender has removed the account with all its work.
NOTHING_TO_STOP: Final = frozenset({"deployment_not_running", "not_found", "not_authorized"})


def derive_file_name(job_id: str) -> str:
    """Return the name for the files of a job. Its id comes from a site, which must not choose a path."""
    return hashlib.sha256(job_id.encode(errors="replace")).hexdigest()[:32]


def _list_places(home: Home, job_id: str) -> list[Path]:
    return [home.path(FOLDER, state, derive_file_name(job_id)) for state in (UNSTOPPED, STOPPED)]


def is_replaced(home: Home, job_id: str) -> bool:
    """Say whether another job has taken this one's place."""
    return any(place.exists() for place in _list_places(home, job_id))


def require_unreplaced(home: Home, job_id: str) -> None:
    """Raise Refusal if the job's results could overwrite those of the job that has replaced it."""
    if is_replaced(home, job_id):
        raise Refusal(
            JOB_REPLACED,
            f"a job at another site has replaced {job_id[:8]}, so its results stay where they are",
            status=409,
            hint=f"to fetch them all the same: {DMS} deployments cp {job_id[:8]}:PATH PLACE",
        )


@contextmanager
def record_replacement(home: Home, job_id: str, site_url: str) -> Iterator[None]:
    """Record a job as replaced before the block submits its successor, and undo that if the site refuses it."""
    if is_replaced(home, job_id):
        yield
        return
    unstopped, stopped = _list_places(home, job_id)
    for place in (unstopped, stopped):
        place.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_atomically(unstopped, json.dumps([job_id, site_url]), mode=PRIVATE, is_durable=True)
    try:
        yield
    except Refusal as refusal:
        if not is_outcome_unknown(refusal):
            unstopped.unlink(missing_ok=True)
            stopped.unlink(missing_ok=True)
        raise


def stop_replaced_jobs(home: Home, site_url: str, stop: Callable[[str], object]) -> None:
    """Call `stop` with the id of each replaced job of a site that may still run. A failure leaves it for next time."""
    for file in home.path(FOLDER, UNSTOPPED).glob("[!.]*"):
        with suppress(OSError, ValueError, Refusal):
            job_id, url = json.loads(file.read_bytes())
            if url == site_url:
                _stop_unless_ended(job_id, stop)
                file.replace(home.path(FOLDER, STOPPED, file.name))


def _stop_unless_ended(job_id: str, stop: Callable[[str], object]) -> None:
    try:
        stop(job_id)
    except Refusal as refusal:
        if refusal.code not in NOTHING_TO_STOP:
            raise
