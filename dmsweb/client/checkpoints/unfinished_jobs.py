"""Remembers the jobs that this computer has sent to joined sites, until it has seen them finish.

checkpoints/<name>/job.json    the `UnfinishedJob`
checkpoints/<name>/copy/       the copy of its results
"""

import json
import shutil
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from capabilities.rules.atomic_files import PRIVATE, write_atomically
from capabilities.rules.refusal import Refusal
from deployments.rules.outcomes import Outcome
from dmsweb.client.history.replaced_jobs import derive_file_name
from dmsweb.client.session import SiteSession
from dmsweb.home import Home
lazy from dmsweb.client.checkpoints.store import CheckpointStore

FOLDER, JOB_FILE, COPY_FOLDER = "checkpoints", "job.json", "copy"


@dataclass(frozen=True, slots=True, kw_only=True)
class UnfinishedJob:
    """A job that the same command continues. `command_key` is the key of its `RunIdentity`."""

    id: str
    command_key: str
    site_url: str
    site_name: str
    # A site that is joined later can get the name and the address of one that this computer has left.
    site_did: str = ""
    # The paths in the job that `run` brings back.
    result_paths: Sequence[str]
    submitted_at: float
    # Noted before a successor is submitted: its site, the command's last job there, and whether it gets the copy.
    successor_site: str = ""
    last_id_at_successor_site: str = ""
    successor_gets_copy: bool = False

    def open_store(self, home: Home) -> CheckpointStore:
        """Return the place of its copy."""
        return CheckpointStore(_get_folder(home, self.id) / COPY_FOLDER)

    def forget(self, home: Home) -> None:
        """Delete the record and the copy."""
        shutil.rmtree(_get_folder(home, self.id), ignore_errors=True)


def _get_folder(home: Home, job_id: str) -> Path:
    return home.path(FOLDER, derive_file_name(job_id))


def _read_job(folder: Path) -> UnfinishedJob | None:
    with suppress(OSError, ValueError, TypeError):
        return UnfinishedJob(**json.loads((folder / JOB_FILE).read_bytes()))
    return None


def find_unfinished_job(home: Home, job_id: str) -> UnfinishedJob | None:
    """Return the record of a job."""
    return _read_job(_get_folder(home, job_id))


def find_job_of_site(session: SiteSession, job_id: str) -> UnfinishedJob | None:
    """Return the record of a job at the session's site. Another site may have learned its id, and claim it."""
    job = find_unfinished_job(session.home, job_id)
    return job if job and job.site_url == session.client.url else None


def list_unfinished_jobs(home: Home, command_key: str) -> list[UnfinishedJob]:
    """Return the jobs of a command, the newest first."""
    jobs = (
        job for job in map(_read_job, home.path(FOLDER).glob("*")) if job and job.command_key == command_key
    )
    return sorted(jobs, key=lambda job: job.submitted_at, reverse=True)


def record_unfinished_job(home: Home, job: UnfinishedJob) -> None:
    """Store the record of a job. Raises OSError."""
    folder = _get_folder(home, job.id)
    for place in (folder.parent, folder):
        place.mkdir(mode=0o700, exist_ok=True)
    write_atomically(folder / JOB_FILE, json.dumps(asdict(job)), mode=PRIVATE, is_durable=True)


def forget_earlier_jobs(home: Home, job: UnfinishedJob) -> None:
    """Forget the other jobs of the same command at the same site, which continues only the last one."""
    for earlier in list_unfinished_jobs(home, job.command_key):
        if earlier.id != job.id and earlier.site_url == job.site_url:
            earlier.forget(home)


def record_arrived_results(session: SiteSession, job_id: str, paths: Collection[str]) -> None:
    """Delete the copy of a job if these are all its results. If it has finished, too, forget the job."""
    job = find_job_of_site(session, job_id)
    if job is None or not set(job.result_paths).issubset(paths):
        return
    job.open_store(session.home).delete()
    with suppress(Refusal):  # then the record expires
        if session.deployment(job_id)["outcome"] == Outcome.COMPLETED:
            job.forget(session.home)


def delete_old_checkpoints(home: Home) -> None:
    """Forget the jobs of which nothing was heard for long, and keep only the copies that were updated last."""
    copies: dict[Path, float] = {}
    for folder in home.path(FOLDER).glob("*"):
        with suppress(OSError):  # another command is deleting it
            if (copy := folder / COPY_FOLDER).exists():
                copies[copy] = copy.stat().st_mtime
            if max(folder.stat().st_mtime, copies.get(copy, 0)) < time.time() - NUMBERS.checkpoints_kept_s:
                shutil.rmtree(folder)
    for copy in sorted(copies, key=copies.__getitem__, reverse=True)[NUMBERS.checkpoints_kept :]:
        CheckpointStore(copy).delete()
