"""Copies the results of running jobs from other nodes and sites to this host node.

A round requests a snapshot, waits for it, fetches the chunks that this site lacks, and records the copy. It may take
several runs of its task. Between them its state is in the cache; if that is lost, a new round reuses the chunks.
"""

import logging
import secrets
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from typing import Final

from django.core.cache import cache

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.formats.entries import InvalidBundleError
from deployments.models import Allocation
from deployments.remote.services.routing import route_to_allocation
from deployments.results.copies import (
    AttemptWatcher,
    iter_jobs_to_copy,
    list_job_copies,
    list_running_attempts,
    record_results_copy,
    report_copy_failure,
    require_copy_space,
)
from deployments.results.rules.copy_timing import IDLE_FACTOR, RETRY_FRACTION
from deployments.uploads.messages import SnapshotResponse
from deployments.volumes.disk_limits import list_quota_limits
from node.workers.stopping import sleep_unless_stopping
from workers.results.chained import require_complete_version
from workers.results.remote import ResultsTransfer
from workers.results.snapshots import SiteSnapshots
from workers.results.store import ResultsStore, delete_versions
from workers.uploads.fetcher import FINAL_STATUSES

logger = logging.getLogger(__name__)
COPY_RESULTS: Final = "workers.tasks.streams.copy_results"
# One run waits for a snapshot, and fetches, for at most so long. Then other jobs get its thread.
WAIT_MAX_S, FETCH_MAX_S = 20.0, 600.0
POLL_S: Final = 1.0
STATE_KEPT_S: Final = 7 * 86_400
PROBLEM_MAX_CHARS: Final = 300


@dataclass(slots=True)
class CopyRound:
    """The state of an attempt's next or current round. Times are seconds since 1970.

    `abandoned` is the snapshot of an earlier round that did not arrive whole. Its chunks may still be of use.
    """

    due_at: float = 0.0
    abandoned: str = ""
    id: str = field(default_factory=lambda: secrets.token_hex(8))
    requested_at: float = 0.0
    digest: str = ""
    places: list[str] = field(default_factory=list)
    busy_s: float = 0.0

    def is_due(self) -> bool:
        """Return whether the round may begin or continue."""
        return self.due_at <= time.time()


def list_due_copies() -> list[str]:
    """Return the jobs whose results are due for a copy."""
    return [job.pk for job in iter_jobs_to_copy() if load_round(job).is_due()]


def copy_results_if_due(allocation_id: str) -> None:
    """Begin or continue a round. The caller excludes a second run."""
    job = (
        list_running_attempts().select_related("deployment", "owner", "node").filter(pk=allocation_id).first()
    )
    if job is not None and (copy_round := load_round(job)).is_due():
        ResultsCopier(job, copy_round).run()


def delete_superseded_copies(allocation_id: str) -> None:
    """Delete the copies of a job that has finished, if all its final results are here."""
    finished = Allocation.objects.filter(pk=allocation_id, status=Allocation.Status.COMPLETED, current=True)
    for job in finished.filter(results_versions__is_final=False).distinct():
        with suppress(Refusal):
            if require_complete_version(job):
                delete_versions(job, list_job_copies(job), time.time() - NUMBERS.files_lost_s)


def load_round(job: Allocation) -> CopyRound:
    """Return the round of a job's attempt. The first one is due at once."""
    return CopyRound(**cache.get(_build_round_key(job), {}))


def _save_round(job: Allocation, copy_round: CopyRound) -> None:
    cache.set(_build_round_key(job), asdict(copy_round), STATE_KEPT_S)


def _build_round_key(job: Allocation) -> str:
    return f"results-copy:{job.pk}:{job.attempt}"


class ResultsCopier:
    """One run of a round."""

    def __init__(self, job: Allocation, copy_round: CopyRound) -> None:
        self.name = job.node.name
        self._job, self._round = job, copy_round
        self._store = ResultsStore.for_job(job)

    def run(self) -> None:
        """Advance the round as far as possible, and schedule the next one when it ends."""
        try:
            if self._round.digest or self._wait_for_snapshot():
                self._copy_snapshot()
        except Refusal as refusal:
            logger.info("copying the results of %s: %s", self._job.pk, refusal.detail)
            if refusal.status == 413 or isinstance(refusal, InvalidBundleError):
                report_copy_failure(self._job, refusal.detail)
                self._end_round(NUMBERS.results_copy_s)
            elif not self._round.digest or refusal.status in FINAL_STATUSES:
                self._end_round(RETRY_FRACTION * NUMBERS.results_copy_s)
        except (OSError, ValueError, TypeError) as error:  # the last two for a senseless response
            logger.info("copying the results of %s: %s", self._job.pk, error)
            self._end_round(NUMBERS.results_copy_s)
        finally:
            _save_round(self._job, self._round)

    def _wait_for_snapshot(self) -> bool:
        """Request the round's snapshot, and return whether it is ready."""
        self._round.requested_at = self._round.requested_at or time.time()
        deadline = time.monotonic() + WAIT_MAX_S
        while (response := self._request_snapshot()).awaited:
            if time.monotonic() > deadline:
                return False
            sleep_unless_stopping(POLL_S)
        if response.problem:
            raise Refusal(
                "no_snapshot", f"on {self.name}, {response.problem[:PROBLEM_MAX_CHARS]}", status=413
            )
        if not response.bundle:
            raise Refusal("no_snapshot", "there is nothing to copy yet", status=409)
        if len(response.places) != len(self._job.parsed_spec.results):
            raise InvalidBundleError(f"{self.name} has sent other paths than those of the job")
        self._round.digest, self._round.places = response.bundle, response.places
        _save_round(self._job, self._round)
        return True

    def _request_snapshot(self) -> SnapshotResponse:
        if not self._job.node.site:
            return SiteSnapshots().request(self._job, self._round.id)
        request = {"Attempt": self._job.attempt, "Round": self._round.id}
        response = route_to_allocation(self._job, "results/snapshot", request)
        return SnapshotResponse.model_validate(response.payload, extra="ignore")

    def _copy_snapshot(self) -> None:
        digest, started_at = self._round.digest, time.monotonic()
        transfer = ResultsTransfer(
            self._job,
            digest,
            require_space=lambda size: require_copy_space(size, list_quota_limits(self._job.owner)),
            require_wanted=AttemptWatcher(self._job).require_running,
        )
        try:
            paths, size = transfer.run(
                len(self._round.places), lambda: time.monotonic() - started_at > FETCH_MAX_S
            )
        finally:
            self._round.busy_s += transfer.busy_s
        if paths != list(self._job.parsed_spec.results):
            raise InvalidBundleError(f"{self.name} has sent other paths than those of the job")
        self._store.upload_to_site_storage(digest)
        outdated = record_results_copy(
            self._job,
            digest=digest,
            size_bytes=size,
            places=self._round.places,
            taken_at=datetime.fromtimestamp(self._round.requested_at, UTC),
        )
        self._round.digest = ""
        self._discard_unused(outdated)
        self._end_round(NUMBERS.results_copy_s - (time.time() - self._round.requested_at))

    def _discard_unused(self, digests: Sequence[str]) -> None:
        candidates = {*digests, self._round.abandoned} - {self._round.digest}
        self._store.discard_unused(candidates, before=self._round.requested_at)
        self._round.abandoned = ""

    def _end_round(self, pause_s: float) -> None:
        """Replace the round with the next one. At most one incomplete snapshot stays, so that they do not pile up."""
        if self._round.digest:
            self._discard_unused([])
        due_at = time.time() + max(pause_s, IDLE_FACTOR * self._round.busy_s)
        self._round = CopyRound(due_at, abandoned=self._round.digest or self._round.abandoned)
