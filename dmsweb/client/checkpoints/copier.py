"""Copies the newest whole results of a job to this computer, in the background, while a command follows the job."""

import math
import secrets
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import hold_file_lock_if_free
from capabilities.rules.refusal import Refusal
from deployments.formats.entries import is_digest
from deployments.results.rules.copy_timing import IDLE_FACTOR, RETRY_FRACTION
from dmsweb.client.checkpoints.store import Checkpoint, is_lasting_failure
from dmsweb.client.checkpoints.unfinished_jobs import (
    UnfinishedJob,
    delete_old_checkpoints,
    find_unfinished_job,
)
from dmsweb.client.history.replaced_jobs import derive_file_name, is_replaced
from dmsweb.client.instances import fetch_instances
from dmsweb.client.results.manifest import fetch_checked_chunks
from dmsweb.client.session import SiteSession

POLL_S: Final = 1.0
PROBLEM_MAX_CHARS: Final = 300


class CheckpointCopier:
    """Makes the copies of one job. `report` hears once why they fail, and again only after one has succeeded."""

    def __init__(self, session: SiteSession, job: UnfinishedJob, report: Callable[[str], None]) -> None:
        self._session, self._job, self._report = session, job, report
        self._store = job.open_store(session.home)
        self._is_closed = threading.Event()
        self._has_reported = False

    @contextmanager
    def copy_meanwhile(self) -> Iterator[None]:
        """Make copies during the block. Its end waits for none: a copy may break off at any point."""
        threading.Thread(target=self._copy_until_closed, name="checkpoints", daemon=True).start()
        try:
            yield
        finally:
            self._is_closed.set()

    def _copy_until_closed(self) -> None:
        pause_s = RETRY_FRACTION * NUMBERS.results_copy_s  # a short job needs no copy
        while self._pause(pause_s) and self._is_wanted():
            pause_s = self.run_round()

    def _pause(self, pause_s: float) -> bool:
        """Wait by the wall clock, which also runs while the lid is closed. Return False if the block has ended."""
        began_at = time.time()
        while 0 <= (waited_s := time.time() - began_at) < pause_s:
            if self._is_closed.wait(min(POLL_S, pause_s - waited_s)):
                break
        return not self._is_closed.is_set()

    def _is_wanted(self) -> bool:
        home, job_id = self._session.home, self._job.id
        return not (self._is_closed.is_set() or is_replaced(home, job_id)) and bool(
            find_unfinished_job(home, job_id)
        )

    def run_round(self) -> float:
        """Make one copy, unless another command is doing so. Return the seconds until the next round."""
        interval_s, began_at = NUMBERS.results_copy_s, time.monotonic()
        lock = self._session.home.path("run", f"checkpoint.{derive_file_name(self._job.id)}")
        try:
            with hold_file_lock_if_free(lock) as is_held:
                if is_held and not self._copy_newest_results():
                    return RETRY_FRACTION * interval_s
        except (Refusal, OSError) as error:
            if not is_lasting_failure(error):  # the follower says so if the site is away
                return RETRY_FRACTION * interval_s
            self._report_failure(error)
        busy_s = time.monotonic() - began_at
        return max(interval_s - busy_s, IDLE_FACTOR * busy_s)

    def _copy_newest_results(self) -> bool:
        """Return whether the job has had anything to copy."""
        if not (instances := fetch_instances(self._session, self._job.id)):
            return False
        resource = f"/allocations/{instances[0]['id']}/results/checkpoint/"
        if (offered := self._request_checkpoint(resource)) is None:
            return False
        self._store.update(offered, partial(self._fetch_chunks, f"{resource}chunks/", offered.digest))
        self._has_reported = False
        delete_old_checkpoints(self._session.home)
        return True

    def _request_checkpoint(self, resource: str) -> Checkpoint | None:
        """Return the version that the site offers, unless the copy is newer. The site may first take a snapshot."""
        requested_at, request = time.time(), {"round": secrets.token_hex(8)}
        while (offer := self._session.client.send("POST", resource, json=request)).get("is_awaited"):
            if self._is_closed.wait(POLL_S):
                return None
        match offer:
            case {"problem": str(problem)} if problem:
                raise Refusal("no_snapshot", problem, status=413)
            case {"version": str(digest), "age_s": float(age_s)} if (
                is_digest(digest) and 0 <= age_s < math.inf
            ):
                offered, kept = Checkpoint(digest, requested_at - age_s), self._store.find_checkpoint()
                # A power cut leaves the site only the results of an earlier attempt.
                return None if age_s and kept and offered.taken_at <= kept.taken_at else offered
        return None

    def _fetch_chunks(
        self, resource: str, version: str, digests: Sequence[str]
    ) -> Iterator[tuple[str, bytes]]:
        for chunk in fetch_checked_chunks(self._session, resource, version, digests):
            if self._is_closed.is_set():  # the results themselves need the line
                raise Refusal("copy_cancelled", "the command no longer follows the job", status=409)
            yield chunk

    def _report_failure(self, error: Refusal | OSError) -> None:
        if not self._has_reported and self._is_wanted():
            self._has_reported = True
            detail = error.detail if isinstance(error, Refusal) else str(error)
            self._report(
                f"this computer cannot keep a copy of the job's results: {detail[:PROBLEM_MAX_CHARS]}"
            )
