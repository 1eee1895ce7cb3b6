"""Continues a command's job at another joined site, from this computer's copy, while the job's own site is off.

1. The person agrees to replace the old job, and the new site gets the copy like an upload.
2. The old job is recorded as replaced. From then on, the next contact with its site stops it.
3. The new job is submitted with the copy as its first checkpoint, and keeps that copy until it has a newer one.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from capabilities.rules.refusal import Refusal
from deployments.ensemble.job_defaults import SINGLE_JOB_NAME
from dmsweb.client.checkpoints.unfinished_jobs import UnfinishedJob, list_unfinished_jobs
from dmsweb.client.history.jobs import find_job
from dmsweb.client.history.replaced_jobs import is_replaced
from dmsweb.client.rerun.previous_job import RunIdentity
from dmsweb.client.retry import retry_while_unreachable
from dmsweb.client.saved_login import SavedLogin, find_login
from dmsweb.client.session import SiteSession
from dmsweb.client.single_task import SingleTask
from dmsweb.client.transport import Transport
from dmsweb.client.uploads.upload import COMPLETE, ChunkUploader
from dmsweb.home import Home
lazy from dmsweb.client.checkpoints.store import Checkpoint
lazy from node.pages.rules.formats import format_time_span

# A dataclass loads a lazy import that a field names. It does not look into an alias.
type _LazyCheckpoint = Checkpoint


@dataclass(frozen=True, slots=True)
class Takeover:
    """The job that a new one replaces, and the copy with which that begins."""

    job: UnfinishedJob
    checkpoint: _LazyCheckpoint | None

    def upload_checkpoint(self, session: SiteSession) -> None:
        """Send the chunks of the copy that the new site lacks. Raises Refusal."""
        if self.checkpoint is None:
            return
        with session.output.track_transfer("uploading the copy of the results") as progress:
            uploader = ChunkUploader(session, progress)
            with uploader:
                for digest, data in self.job.open_store(session.home).iter_chunks(self.checkpoint):
                    uploader.add_chunk(digest, data)
        retry_while_unreachable(partial(session.call, COMPLETE, {"Bundle": self.checkpoint.digest}))

    def build_request(self) -> dict[str, object]:
        """Return its fields of the request for the new job."""
        return {"Checkpoints": {SINGLE_JOB_NAME: self.checkpoint.digest}} if self.checkpoint else {}

    def hand_over(self, home: Home, successor: UnfinishedJob) -> None:
        """Give the copy to the job that the site has accepted, and forget the old one. Raises OSError."""
        if self.checkpoint:
            self.job.open_store(home).folder.rename(successor.open_store(home).folder)
        self.job.forget(home)


def plan_takeover(
    session: SiteSession,
    site: SavedLogin,
    identity: RunIdentity,
    task: SingleTask,
    *,
    resume: bool,
    ask: Callable[[str], bool | None],
) -> Takeover | None:
    """Return what a run at the joined `site` takes over, if anything. Raises Refusal unless the person agrees.

    Whoever starts over, without `resume`, has given up the old job already.
    """
    home = session.home
    job = next(iter(list_unfinished_jobs(home, identity.key)), None)
    if job is None or not (obstacle := _describe_obstacle(session, job, site)):
        return None
    old_job = f"{identity.name} ({job.id[:8]})"
    stop_notice = f"the job on {job.site_name} is stopped at the next contact, and its results stay there"
    if not resume:
        session.output.log(f"starting {old_job} over on {site.name}; {stop_notice}")
        return Takeover(job, None)
    checkpoint = None if task.fresh_results else job.open_store(home).find_intact_checkpoint()
    situation = f"{old_job} has not finished on {job.site_name}, as far as this computer knows; {obstacle}"
    record = None if task.fresh_results else find_job(home, job.id)
    offer = _describe_offer(site, task, checkpoint, has_results=bool(record and record.arrived_attempt))
    session.output.log(situation)
    if not ask(f"{offer[0].upper()}{offer[1:]}?"):
        raise Refusal(
            "job_elsewhere",
            f"{old_job} waits for {job.site_name}, so nothing was started",
            status=409,
            hint=f"add --yes to {offer}, or --no-resume to start over without the files that it has written",
        )
    session.output.log(f"going to {offer}; {stop_notice}")
    return Takeover(job, checkpoint)


def _describe_obstacle(session: SiteSession, job: UnfinishedJob, chosen_site: SavedLogin) -> str:
    """Return why a job cannot go on at its own site; empty if that answers."""
    home = session.home
    if is_replaced(home, job.id):
        return "a run that was interrupted has given it up"
    if (job.site_url, job.site_did) == (chosen_site.url, chosen_site.did):
        return ""
    if (login := find_login(home, job.site_url)) is None or login.did != job.site_did:
        return "this computer has left that site"
    if known := session.offline_sites.get(login.name):
        return known.detail
    try:
        Transport.connect(home, login.url, login.token).get("/me/")
    except Refusal as refusal:
        return refusal.detail
    return ""


def _describe_offer(
    site: SavedLogin, task: SingleTask, checkpoint: Checkpoint | None, *, has_results: bool
) -> str:
    place = f"on {site.name}, without what its volumes hold" if task.volumes else f"on {site.name}"
    if checkpoint:
        age = format_time_span(time.time() - checkpoint.taken_at)
        return f"continue it {place}, from this computer's copy of its results, which is {age} old"
    if has_results:
        return f"continue it {place}, with the results that have come back to your project"
    return f"start it over {place}, because this computer has no copy of its newest results"
