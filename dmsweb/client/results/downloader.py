"""Downloads the stored results of a job for `run`, `wait`, `cp`, arrays and the Python API."""

import posixpath
import shlex
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path, PurePosixPath

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.results.rules.descriptions import AttemptResults, OmissionKind
from dmsweb.client.checkpoints.unfinished_jobs import record_arrived_results
from dmsweb.client.history.database import open_history
from dmsweb.client.history.jobs import JobRecord, find_job, save_job
from dmsweb.client.history.replaced_jobs import require_unreplaced
from dmsweb.client.results.manifest import RemoteManifest, report_fetched
from dmsweb.client.results.mapping import ResultMapping
from dmsweb.client.results.placement import Destination
from dmsweb.client.results.receiving import receive_manifest
from dmsweb.client.retry import retry_while_unreachable
from dmsweb.client.session import SiteSession, is_missing_or_forbidden
from dmsweb.client.single_task import FOLDER
from dmsweb.client.waiting import retry_during_outage
from workers.browse.tree import FileOperationError, format_file_name

PAUSE_S = 0.5
NAMED_MAX = 3


class ResultsDownloader:
    """The results of one run. It is made before the wait for that run, or is told when that `began_at`.

    A file that somebody changes or adds at their places meanwhile is work in progress, so it stays. For the places to
    which a script's results return, that holds from its upload on.
    With `from_copy`, the files come from the copy that the site serves while the job's machine is off.
    """

    def __init__(
        self,
        session: SiteSession,
        mappings: Sequence[ResultMapping],
        problem_prefix: str = "",
        *,
        from_copy: bool = False,
        began_at: float | None = None,
    ) -> None:
        self.mappings = mappings
        self.problems: list[str] = []
        # This machine's disk has all that the site could give of the mapped paths.
        self.is_all_saved = True
        # A mapped path is missing, and the job has written elsewhere in its folder.
        self.has_misplaced_results = False
        # Another try could bring more.
        self.was_cut_short = False
        # A script has written files outside its project, which only the site has.
        self.has_stray_results = False
        self._session, self._problem_prefix = session, problem_prefix
        self._query = {"copy": "true"} if from_copy else {}
        self._began_at = began_at or time.time()
        self._job_id = ""
        self._deadline: float | None = None
        self._record: JobRecord | None = None
        # The absolute paths that have arrived, by allocation and version.
        self._arrived: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
        for mapping in mappings:  # a link in the way is refused before the job runs for days
            mapping.resolve_destination()

    def download(self, deployment: str, allocation: str, *, deadline: float | None = None) -> bool:
        """Bring the results of an ended allocation. Return whether all have come; the others are named.

        With a `deadline`, the download is part of a wait: until then it outlasts outages of the site.
        Raises Refusal if a job at another site has replaced this one.
        """
        is_complete = self.download_unconfirmed(deployment, allocation, deadline=deadline)
        self.confirm_arrival()
        if self._arrived and self.is_all_saved and not self._query:
            record_arrived_results(self._session, deployment, [mapping.path for mapping in self.mappings])
        return is_complete

    def download_unconfirmed(
        self, deployment: str, allocation: str, *, deadline: float | None = None
    ) -> bool:
        """Do the same for a caller that still has to move the files, and then calls `confirm_arrival`."""
        self._job_id = deployment
        self._deadline, self._record = deadline, self._find_record_with_same_places(deployment)
        absent = [
            mapping for mapping in self.mappings if not self._download_path(deployment, allocation, mapping)
        ]
        left = AttemptResults() if self._query else self._fetch_record(allocation)
        if self._record:
            arrived_attempt = self._record.arrived_attempt if self.was_cut_short else max(left.attempt, 1)
            self._save_record(
                deployment, replace(self._record, arrived_attempt=arrived_attempt, is_downloading=False)
            )
        arrived = [path for paths in self._arrived.values() for path in paths]
        losses = [text for path in arrived for text in left.list_losses_below(path)]
        if absent or not arrived:
            losses = list(left.left_out)
        self.has_misplaced_results = (
            bool(absent) and FOLDER in left.places and self._has_other_files(allocation)
        )
        self.problems += losses
        for text in dict.fromkeys(self.problems):
            self._session.output.report_problem(self._problem_prefix + text)
        retained = left.retained_paths if losses else []
        places = [*filter(None, () if self.is_all_saved else left.places), *retained]
        self.is_all_saved &= not retained
        for place in dict.fromkeys(places):
            self._session.output.log(f"the site keeps them: {_format_copy_command(deployment, place)}")
        if self.has_misplaced_results:
            self._session.output.log(
                f"the job has written other files: {_format_copy_command(deployment, FOLDER)}"
            )
        self._report_stray_results(deployment, left, arrived)
        return not self.problems

    def _report_stray_results(self, job_id: str, left: AttemptResults, arrived: Sequence[str]) -> None:
        """Name what the job has written outside its project. The site lists that behind the project's folder."""
        if FOLDER not in left.places:
            return
        places = [
            place
            for place in left.places[left.places.index(FOLDER) + 1 :]
            if place and not any(map(PurePosixPath(place).is_relative_to, [FOLDER, *arrived]))
        ]
        if places:
            self.has_stray_results = True
            more = f" and {len(places) - NAMED_MAX} more" if places[NAMED_MAX:] else ""
            names = ", ".join(map(format_file_name, places[:NAMED_MAX])) + more
            sources = [posixpath.commonpath(places)] if more else places
            commands = (_format_copy_command(job_id, format_file_name(source)) for source in sources)
            self._session.output.warn(
                f"{self._problem_prefix}the job has written outside its project, and the site keeps that: {names}",
                f"to fetch it: {'; '.join(commands)}",
            )
        for omission in left.omissions:
            if omission.kind is OmissionKind.SKIPPED and omission.path != FOLDER:
                self._session.output.log(self._problem_prefix + omission.text)

    def confirm_arrival(self) -> None:
        """Tell the site what is here. If that fails, it only keeps the results for longer."""
        for (allocation, version), paths in self._arrived.items():
            with suppress(Refusal):
                report_fetched(self._session, allocation, version, paths)

    def _find_record_with_same_places(self, job_id: str) -> JobRecord | None:
        record = None if self._query else find_job(self._session.home, job_id)
        return record if record and _list_places(record.mappings) == _list_places(self.mappings) else None

    def _save_record(self, job_id: str, record: JobRecord) -> None:
        with open_history(self._session.home) as history:
            save_job(history, job_id, record)

    def _build_destination(self, mapping: ResultMapping) -> Destination:
        place, record = mapping.resolve_destination(), self._record
        if record is None or not record.uploaded_at:
            return Destination(
                place, self._began_at, starts_over=True, is_among_own_files=mapping.is_in_project
            )
        return Destination(place, record.uploaded_at, record.uploaded_at, record.starts_over)

    def _download_path(self, job_id: str, allocation: str, mapping: ResultMapping) -> bool:
        """Bring one path, or note why not. Return False if the results do not have it."""
        try:
            destination = self._build_destination(mapping)
            with closing(self._retry(partial(self._await_manifest, allocation, mapping.path))) as manifest:
                if self._record:
                    self._save_record(job_id, replace(self._record, is_downloading=True))
                staged, displaced = receive_manifest(manifest, job_id, destination, self._retry)
        except (Refusal, FileOperationError, OSError) as error:
            is_absent = isinstance(error, Refusal) and error.code == "no_results"
            if not (is_absent and mapping.is_implied and not self._has_started(allocation)):
                detail = error.detail if isinstance(error, Refusal) else str(error)
                self.problems.append(f"{mapping.path} did not come back: {detail}")
            self.is_all_saved &= is_absent
            self.was_cut_short |= not is_absent
            return not is_absent
        self.problems += [*(f"left out: {text}" for text in staged.missing), *displaced]
        if staged.missing:
            self.is_all_saved = False
        else:
            self._arrived[allocation, manifest.header.version].append(manifest.header.path)
        return True

    def _await_manifest(self, allocation: str, path: str) -> RemoteManifest:
        """Return the manifest as soon as the site has the results: from another site they need a while."""
        reported, deadline = "", self._deadline
        while True:
            try:
                return RemoteManifest.fetch(
                    self._session, allocation, {"path": path, "deleted": "true", **self._query}
                )
            except Refusal as refusal:
                if refusal.code != "results_awaited" or (
                    deadline is not None and time.monotonic() > deadline
                ):
                    raise
                if refusal.detail != reported:
                    self._session.output.log(refusal.detail)
                    reported = refusal.detail
            time.sleep(PAUSE_S)

    def _fetch_record(self, allocation: str) -> AttemptResults:
        return self._retry(partial(fetch_results_record, self._session, allocation))

    def _has_started(self, allocation: str) -> bool:
        return bool(self._retry(lambda: self._session.get(f"/allocations/{allocation}/"))["started_at"])

    def _has_other_files(self, allocation: str) -> bool:
        try:
            with closing(self._await_manifest(allocation, FOLDER)) as manifest:
                version = manifest.header.version
            return not report_fetched(
                self._session, allocation, version, self._arrived.get((allocation, version), [])
            )
        except Refusal as refusal:
            return refusal.code != "no_results"

    def _retry[Result](self, request: Callable[[], Result]) -> Result:
        def send() -> Result:
            # Before each try, because an outage of the site is just when the job gets replaced.
            require_unreplaced(self._session.home, self._job_id)
            return request()

        if self._deadline is None:
            return retry_while_unreachable(send)
        return retry_during_outage(self._session, send, self._deadline)


def _list_places(mappings: Sequence[ResultMapping]) -> set[tuple[str, Path]]:
    return {(mapping.path, mapping.here.resolve()) for mapping in mappings}


def _format_copy_command(deployment: str, place: str) -> str:
    return f"{DMS} deployments cp {shlex.quote(f'{deployment[:8]}:{place}')} PLACE"


def fetch_results_record(session: SiteSession, allocation: str, attempt: int | None = None) -> AttemptResults:
    """Return what the timeline says about the results of an attempt, by default the last one."""
    events = session.pages("/events/", allocation=allocation, kind="results")
    records = (AttemptResults.parse(event["data"]) for event in events)
    return next((record for record in records if attempt in (None, record.attempt)), AttemptResults())


def fetch_copy_notice(session: SiteSession, allocation: str) -> str:
    """Return how old the site's copy of the results is; empty unless the site serves one at the moment."""
    try:
        return str(session.client.get(f"/allocations/{allocation}/results/copy/")["notice"])
    except Refusal as refusal:
        if refusal.code == "no_results_copy" or is_missing_or_forbidden(refusal):
            return ""
        raise
