"""Before a rerun, downloads the earlier results that are missing, and finds those that were edited or deleted."""

import os
import posixpath
from pathlib import Path
from typing import Final
from urllib.parse import quote

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.client import answers
from dmsweb.client.history.database import open_history
from dmsweb.client.history.jobs import JobRecord, find_job
from dmsweb.client.history.results import ResultHistory
from dmsweb.client.instances import fetch_instances
from dmsweb.client.session import SiteSession, join_first
from dmsweb.client.submission import DeploymentOptions
from dmsweb.client.time_limit import compute_deadline
from dmsweb.home import Home
lazy from dmsweb.client.results.downloader import ResultsDownloader

# Results may still be on their way from a lender. A job that continues has them anyway, so it waits only briefly.
FINISHED_WAIT_S: Final = 600.0
CONTINUED_WAIT_S: Final = 20.0

# They are part of the ensemble.
PATHS_MAX: Final = 1_000


def bring_missing_results(
    session: SiteSession, previous: answers.PreviousJobResponse, options: DeploymentOptions, *, resume: bool
) -> None:
    """Download the results of the command's last job, and complete killed downloads. Name the other unfetched jobs.

    Raises Refusal if a new job would start without the results of the last one.
    """
    unfetched = {job["ID"]: job for job in previous["Unfetched"]}
    last_id, others = previous["LastID"], []
    for job_id in filter(None, dict.fromkeys([*unfetched, last_id])):
        record = find_job(session.home, job_id)
        if not _lacks_results(record, unfetched.get(job_id)):
            continue
        if record is None or not (job_id == last_id or record.is_downloading):
            if not options.waits_for(job_id, unfetched[job_id]["Name"]):  # else the site adds its files
                others.append(unfetched[job_id])
            continue
        is_needed = job_id == last_id and resume and not previous["ID"]
        wait_s = FINISHED_WAIT_S if is_needed else CONTINUED_WAIT_S * resume
        if not _download_results(session, job_id, record, wait_s) and is_needed:
            raise Refusal(
                "results_incomplete",
                f"the results of the last run ({job_id[:8]}) have not reached this folder, so nothing was started",
                status=409,
                hint=f"{DMS} deployments wait {job_id[:8]} --attach brings them; --no-resume starts without them",
            )
    if others:
        names = join_first(others, lambda job: f"{job['Name']} ({job['ID'][:8]})")
        session.output.log(
            f"this run does not see the results of {names}; {DMS} deployments wait ID --attach brings them"
        )


def _lacks_results(record: JobRecord | None, unfetched: answers.UnfetchedJob | None) -> bool:
    """Say whether a job has results that are not in its folder. They may have been downloaded to another place."""
    arrived_attempt = record.arrived_attempt if record else None
    return (arrived_attempt or 0) < unfetched["Attempt"] if unfetched else arrived_attempt == 0


def _download_results(session: SiteSession, job_id: str, record: JobRecord, wait_s: float) -> bool:
    if not (instances := fetch_instances(session, job_id)):
        return True
    session.output.log(f"first bringing the results of {job_id[:8]}, which have not reached this folder")
    downloader = ResultsDownloader(session, record.mappings)
    downloader.download(job_id, instances[0]["id"], deadline=compute_deadline(wait_s))
    return not downloader.was_cut_short


def list_superseded_paths(home: Home, folder: Path, job_id: str, since: float) -> list[str]:
    """Return the `paths` of the field `superseded` for a job that was created at `since`."""
    with open_history(home) as history:
        paths = set(ResultHistory(history).list_changed_since(folder, since, except_by=job_id))
    paths = {path for path in paths if posixpath.dirname(path) not in paths}
    while len(paths) > PATHS_MAX:  # the upload then decides about whole folders
        depth = max(path.count("/") for path in paths)
        paths = {posixpath.dirname(path) or "." if path.count("/") == depth else path for path in paths}
    return sorted(quote(os.fsencode(path)) for path in paths)
