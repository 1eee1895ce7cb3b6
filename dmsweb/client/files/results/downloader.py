"""Downloads the stored results of a job for `run`, `wait`, arrays and the Python API."""

from __future__ import annotations

import posixpath
import shlex
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TypeVar

from urllib3 import BaseHTTPResponse
from urllib3.exceptions import HTTPError

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.spec.formats.archives import open_chunk_stream
from deployments.spec.formats.results import AttemptResults
from dmsweb.client.files.results.mapping import ResultMapping
from dmsweb.client.files.results.placement import Destination, Origin
from dmsweb.client.files.results.receiving import place_download, stage_archive, stage_download
from dmsweb.client.optional_requests import is_missing_or_forbidden
from dmsweb.client.retry import retry_while_unreachable
from dmsweb.client.session import SiteSession
from dmsweb.client.single_task import FOLDER
from dmsweb.client.waiting import retry_during_outage
from workers.storage.browse.tree import CHUNK_BYTES, FileOperationError

PAUSE_S = 0.5
Result = TypeVar("Result")


class ResultsDownloader:
    """The results of one run. It is made before the wait for that run.

    A file that somebody changes or adds at their places meanwhile is work in progress, so it stays.
    With `from_copy`, the files come from the copy that the site serves while the job's machine is off.
    """

    def __init__(
        self,
        session: SiteSession,
        mappings: Sequence[ResultMapping],
        problem_prefix: str = "",
        *,
        from_copy: bool = False,
    ) -> None:
        self._from_copy = from_copy
        self._problem_prefix = problem_prefix
        self.mappings = mappings
        # The site has something that this machine has not got.
        self._left_on_site = False
        self._session = session
        self.problems: list[str] = []
        self._began_at = time.time()
        for mapping in mappings:  # a link in the way is refused before the job runs for days
            mapping.resolve_destination()

    def download(
        self, deployment: str, allocation: str, *, only_requested: bool = False, deadline: float | None = None
    ) -> bool:
        """Unpack the results of an ended allocation. Return whether all have come; the others are named.

        With `only_requested`, what the allocation's other results lack does not count. With a `deadline`, the
        download is part of a wait: until then it outlasts outages of the site, and then it gives up.
        """
        for mapping in self.mappings:
            try:
                self._retry(partial(self._download_path, allocation, mapping, deployment, deadline), deadline)
            except (Refusal, FileOperationError, OSError) as error:
                detail = error.detail if isinstance(error, Refusal) else str(error)
                self.problems.append(f"{mapping.path} did not come back: {detail}")
                self._left_on_site |= not isinstance(error, Refusal) or error.code != "no_results"
        if self._from_copy:
            return not self.problems
        # The timeline says what the node could not store.
        events = self._retry(
            lambda: self._session.pages("/events/", allocation=allocation, kind="results"), deadline
        )
        left = AttemptResults.parse(events[0]["data"]) if events else AttemptResults()
        self.problems += self._list_requested_losses(left) if only_requested else left.left_out
        for text in dict.fromkeys(self.problems):
            self._session.output.report_problem(self._problem_prefix + text)
        places = [*filter(None, left.places if self._left_on_site else ()), *left.retained_paths]
        self._left_on_site |= bool(left.retained_paths)
        for place in dict.fromkeys(places):
            self._session.output.log(
                f"the site keeps them: {DMS} deployments cp {shlex.quote(f'{deployment[:8]}:{place}')} PLACE"
            )
        return not self.problems

    def _retry(self, request: Callable[[], Result], deadline: float | None) -> Result:
        if deadline is None:
            return retry_while_unreachable(request)
        return retry_during_outage(self._session, request, deadline)

    def _list_requested_losses(self, left: AttemptResults) -> list[str]:
        paths: list[str] = []
        for mapping in self.mappings:
            # Only the node knew where a relative path begins. If no place ends in it, every loss counts.
            matching = [place for place in left.places if place.endswith(f"/{mapping.path}")]
            paths += [mapping.path] if mapping.path.startswith("/") else matching or ["/"]
        return [text for path in paths for text in left.list_losses_below(path)]

    @property
    def is_all_saved(self) -> bool:
        """Whether this machine's disk has all that the site could give, so that the site's copy may be deleted."""
        return not self._left_on_site

    def _download_path(
        self, allocation: str, mapping: ResultMapping, job_id: str, deadline: float | None
    ) -> None:
        session, destination = self._session, Destination(mapping.resolve_destination(), self._began_at)
        origin = Origin(
            job_id=job_id, run=allocation, path=posixpath.normpath(posixpath.join(FOLDER, mapping.path))
        )
        resource = f"/allocations/{allocation}/results/{'copy/content/' if self._from_copy else ''}"
        with (
            _open_results_archive(session, resource, mapping.path, deadline) as response,
            stage_download(destination, origin.path) as area,
        ):
            with session.output.track_transfer(f"fetching {mapping.path}") as progress:
                archive = open_chunk_stream(iter_response_chunks(response))
                _, missing = stage_archive(area, archive, session.output, progress.add)
            self.problems += [f"left out: {text}" for text in missing]
            self._left_on_site |= bool(missing)
            self.problems += place_download(session, area, origin, destination)


def iter_response_chunks(response: BaseHTTPResponse) -> Iterator[bytes]:
    """Yield the body of a download. Raise Refusal if the connection breaks."""
    try:
        yield from iter(partial(response.read, CHUNK_BYTES), b"")
    except HTTPError:
        raise Refusal("connection_lost", "the site broke off before the end") from None


def _open_results_archive(
    session: SiteSession, resource: str, path: str, deadline: float | None
) -> BaseHTTPResponse:
    """Open the archive, as soon as the site has it: from another site it needs a while."""
    reported = ""
    while True:
        try:
            return session.client.open_transfer(resource, params={"file": path})
        except Refusal as refusal:
            if refusal.code != "results_awaited" or (deadline is not None and time.monotonic() > deadline):
                raise
            if refusal.detail != reported:
                session.output.log(refusal.detail)
                reported = refusal.detail
        time.sleep(PAUSE_S)


def fetch_copy_notice(session: SiteSession, allocation: str) -> str:
    """Return how old the site's copy of the results is; empty unless the site serves one at the moment."""
    try:
        return str(session.client.get(f"/allocations/{allocation}/results/copy/")["notice"])
    except Refusal as refusal:
        if refusal.code == "no_results_copy" or is_missing_or_forbidden(refusal):
            return ""
        raise
