"""Brings a script's folder up to date, and selects its files as a local run would find them."""

import posixpath
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import cache, cached_property, partial
from pathlib import Path
from typing import Final

from capabilities.rules.units import GIB
from deployments.ensemble.job_defaults import GETS_PRIVATE_RESULTS
from deployments.formats.paths import iter_path_prefixes
from deployments.formats.selection.arguments import drop_bare_words
from deployments.formats.selection.model import Reason, Selection
from dmsweb.client import answers
from dmsweb.client.history.database import FolderNotes, History, open_history
from dmsweb.client.history.jobs import JobRecord, find_job, load_jobs
from dmsweb.client.history.results import FOLDER, Result, ResultHistory
from dmsweb.client.rerun.earlier_results import bring_missing_results, list_superseded_paths
from dmsweb.client.rerun.previous_job import PreviousJob
from dmsweb.client.results.mapping import ResultMapping
from dmsweb.client.scripts.lender import Lender, predict_lender
from dmsweb.client.scripts.script_run import ScriptRun
from dmsweb.client.selection.local_folder import load_local_git_rules
from dmsweb.client.selection.report import format_include_options
from dmsweb.client.selection.upload import (
    SelectedUpload,
    UploadOptions,
    announce_upload,
    build_selection_request,
    find_named_paths,
    select_requested_files,
)
from dmsweb.client.session import NAMED_MAX, SiteSession, find_joined_site, join_first
from dmsweb.client.single_task import SingleTask, render_ensemble
from dmsweb.client.submission import DeploymentOptions, Submitter
from dmsweb.client.uploads.listing import Listings
from node.machines.rules.quantities import format_byte_size
from workers.browse.tree import format_file_name

LARGE_RESULTS_BYTES: Final = GIB
# The topics of the notes. That for large results is followed by the lender's DID.
IS_PATH, MAY_LEAVE, SENT_TO = "is_path", "may_leave", "sent_to "
YES, NO = "yes", "no"


@dataclass(frozen=True, slots=True, kw_only=True)
class RunCircumstances:
    """The facts about a run that decide which earlier results it gets.

    `find_lender` returns None for the person's own machines. It may take a while. `ask` is the submitter's.
    """

    script: str
    starts_over: bool
    continued_id: str
    find_lender: Callable[[], Lender | None]
    ask: Callable[[str], bool | None]


class _ProjectSelector:
    def __init__(
        self,
        session: SiteSession,
        history: History,
        folder: Path,
        options: UploadOptions,
        run: RunCircumstances,
    ) -> None:
        self._session, self._folder, self._options, self._run = session, folder, options, run
        self._history, self._notes = ResultHistory(history), FolderNotes(history, folder)
        self._jobs = load_jobs(history, folder)
        self._results = self._history.load(folder)
        if options.is_required_only:  # the folders below a home are other projects
            own_jobs = {job_id for job_id, job in self._jobs.items() if job.folder == folder}
            self._results = {
                path: result for path, result in self._results.items() if result.producer.job_id in own_jobs
            }
        self._request = build_selection_request(folder, options, self._results)
        self._listings: Listings = {}

    def select(self) -> SelectedUpload:
        bare_paths = self._request.arguments - find_named_paths(
            self._folder, drop_bare_words(self._options.command), self._options, self._results
        )
        withheld = self._list_results_to_start_without() if self._run.starts_over else set()
        self._request = replace(
            self._request,
            arguments=self._request.arguments - bare_paths,
            results=self._results.keys() - withheld,
        )
        selection = self._select_without(withheld)
        if paths := self._confirm_bare_paths(selection, bare_paths):
            self._request = replace(self._request, arguments=self._request.arguments | paths)
            selection = self._select_without(())

        private = self._list_private_results(selection)
        if private and self._run.find_lender():
            selection = self._select_without(self._confirm_private_results(private), selection)
            private = {}
        selection = self._select_without(self._confirm_large_results(selection), selection)

        self._history.record_deletions(
            self._folder / path for path in self._results.keys() - selection.sent.keys()
        )
        sent_results = self._results.keys() & selection.sent.keys()
        upload = SelectedUpload(
            self._folder, selection, self._options, self._listings, sent_results, list(private)
        )
        announce_upload(self._session, upload, self._notes, self._request.arguments)
        if not (self._run.starts_over or self._run.continued_id):
            self._report_earlier_runs(sent_results)
        return upload

    def _select_without(self, results: Collection[str], unchanged: Selection | None = None) -> Selection:
        """Return the selection in which these results stay at home, too. Without any, that is `unchanged`."""
        if unchanged is not None and not results:
            return unchanged
        withheld = self._request.withheld_results | set(results)
        self._request = replace(
            self._request, withheld_results=withheld, results=self._request.results - withheld
        )
        return select_requested_files(
            self._session.home, self._folder, self._options, self._request, self._listings
        )

    def _find_script(self, result: Result) -> str:
        job = self._jobs.get(result.producer.job_id)
        return job.script if job else ""

    def _list_results_to_start_without(self) -> set[str]:
        """Return the unedited results that other jobs of the same script have written, or may have."""
        return {
            path
            for path, result in self._results.items()
            if self._find_script(result) in ("", self._run.script)
            and not (self._run.continued_id and result.producer.job_id == self._run.continued_id)
            and result.is_expendable(self._folder / path)
        }

    def _report_earlier_runs(self, sent_results: Iterable[str]) -> None:
        own = {path for path in sent_results if self._find_script(self._results[path]) == self._run.script}
        # An empty folder has nothing from which a script could continue.
        if tops := sorted(
            {top for path, top in _map_to_topmost(own).items() if self._results[path].stamp != FOLDER}
        ):
            self._session.output.log(
                f"this run finds what the script wrote earlier: {self._list_paths(tops)}; --no-resume starts over"
            )

    # Questions

    def _confirm_bare_paths(self, selection: Selection, paths: Collection[str]) -> set[str]:
        """Return those of the paths that are meant as paths. It matters only where Git ignores some of their files."""
        omitted = {omission.path for omission in selection.omissions if omission.reasons == Reason.GITIGNORE}
        incomplete = {prefix for path in omitted for prefix in iter_path_prefixes(path)}
        answers = self._notes.load(IS_PATH) if paths else {}
        for path in sorted(set(paths) - answers.keys()):
            if path not in incomplete and omitted.isdisjoint(iter_path_prefixes(path)):
                continue
            name, word = format_file_name(path), format_file_name(posixpath.basename(path))
            answer = self._run.ask(f"The word {word} may mean {name}, which Git ignores. Send it?")
            if answer is None:
                self._session.output.warn(
                    f"{name} stays at home: Git ignores it, and the word {word} may be no path",
                    f"to send it, write ./{word}, or add {format_include_options(self._folder, [path])}",
                )
            else:
                answers[path] = YES if answer else NO
                self._notes.save(IS_PATH, {path: answers[path]})
        return {path for path in paths if answers.get(path) == YES}

    def _list_private_results(self, selection: Selection) -> dict[str, list[str]]:
        """Return the ignored results that have never been on another owner's machine, by their topmost paths."""
        ignored = selection.ignored & self._results.keys()
        if not ignored:
            return {}
        allowed = {path for path, answer in self._notes.load(MAY_LEAVE).items() if answer == YES}
        allowed |= self._request.arguments
        groups: dict[str, list[str]] = {}
        for path, top in _map_to_topmost(ignored).items():
            is_private = not self._results[path].is_from_lender(f"{self._folder}/{path}")
            if is_private and allowed.isdisjoint(iter_path_prefixes(path)):
                groups.setdefault(top, []).append(path)
        return {
            top: paths
            for top, paths in sorted(groups.items())
            if any(self._results[path].stamp != FOLDER for path in paths)
        }

    def _confirm_private_results(self, groups: Mapping[str, list[str]]) -> list[str]:
        """Return the results that must not go to the lender."""
        lender = self._run.find_lender()
        assert lender is not None
        declined = self._notes.load(MAY_LEAVE).keys() & groups.keys()
        if tops := [top for top in groups if top not in declined]:
            subject = f"{self._list_paths(tops)}: Git ignores these results of your own machines"
            answer = self._run.ask(f"{subject}. Send them to {lender.name}, whose owner can read them?")
            if answer is None:
                self._session.output.warn(
                    f"{subject}, so they do not go to {lender.name}",
                    f"add {format_include_options(self._folder, tops[:NAMED_MAX])}, or --own-machines",
                )
            else:
                self._notes.save(MAY_LEAVE, dict.fromkeys(tops, YES if answer else NO))
            declined.update(() if answer else tops)
        return [path for top in declined for path in groups[top]]

    def _confirm_large_results(self, selection: Selection) -> list[str]:
        """Name the results that a lender lacks if they are large. Return them if the person keeps them at home."""
        sizes = {path: selection.sent[path] for path in self._request.results if selection.sent.get(path)}
        if sum(sizes.values()) <= LARGE_RESULTS_BYTES or (lender := self._run.find_lender()) is None:
            return []
        elsewhere = (
            path for path in sizes if not lender.did or self._results[path].producer.site != lender.did
        )
        stamps = {path: self._results[path].stamp for path in elsewhere}
        paths = self._notes.list_new(SENT_TO + lender.did, stamps)
        if (size := sum(map(sizes.__getitem__, paths))) <= LARGE_RESULTS_BYTES:
            return []
        tops, amounts = _map_to_topmost(self._results), Counter[str]()
        for path in paths:
            amounts[tops[path]] += sizes[path]
        names = self._list_paths([top for top, _ in amounts.most_common()])
        subject = f"{format_byte_size(size)} of earlier results have to travel to {lender.name}: {names}"
        answer = self._run.ask(f"{subject}. Send them?")
        if answer is False:
            return paths
        if answer is None:
            self._session.output.warn(subject, "name those that the script does not read in .dmsignore")
        self._notes.save(SENT_TO + lender.did, {path: stamps[path] for path in paths})
        return []

    def _list_paths(self, paths: list[str]) -> str:
        return join_first(
            paths, lambda path: format_file_name(path) + "/" * (self._results[path].stamp == FOLDER)
        )


class Kind(Enum):
    """The work that a script is submitted as."""

    JOB = auto()
    ARRAY = auto()
    SCHEDULE = auto()


@dataclass(frozen=True, kw_only=True)
class ScriptSubmission:
    """One submission. `known` is what the site knows about the folder's jobs, of which it continues `previous`.

    It may instead continue the job `replaced_id` of another site.
    """

    submitter: Submitter
    script: ScriptRun
    options: DeploymentOptions
    known: answers.PreviousJobResponse
    previous: PreviousJob | None
    kind: Kind
    resume: bool
    replaced_id: str = ""

    def prepare(
        self, task: SingleTask, selection: UploadOptions, mappings: Sequence[ResultMapping]
    ) -> tuple[SingleTask, SelectedUpload, JobRecord]:
        """Return the task for this upload, the upload, and what to remember about the job. Raises Refusal."""
        session, script, earlier = self.submitter.session, self.script, self._earlier_record
        resume = self.resume and not task.fresh_results
        known = self.known if self.kind is Kind.JOB else self.known | {"LastID": ""}
        bring_missing_results(session, known, self.options, resume=resume)

        uploaded_at = time.time()
        # A job that has started over must not find another run's checkpoints when it continues.
        starts_over = self.kind is Kind.ARRAY or not resume or bool(earlier and earlier.starts_over)
        find_lender, joined = cache(partial(self._find_lender, task)), find_joined_site(session)
        run = RunCircumstances(
            script=script.program,
            starts_over=starts_over,
            continued_id=self._continued_id,
            find_lender=partial(Lender, joined.did or joined.name, joined.name) if joined else find_lender,
            ask=self.submitter.ask,
        )
        upload = select_project_upload(session, script.folder, script.complete_upload_options(selection), run)

        has_private_results = bool(upload.private_results)
        if awaited := self.options.list_unmounted_dependencies():
            lender = find_lender()  # a joined site has the results of its own jobs already
            has_private_results |= lender is None
            if lender is None or self._confirm_awaited_results(awaited, lender):
                task = replace(task, metadata={**task.metadata, GETS_PRIVATE_RESULTS: "true"})
            else:
                rules = load_local_git_rules(script.folder, upload.selection)
                task = replace(task, metadata={**task.metadata, **rules.to_metadata()})

        created_at = time.time()
        if self.previous:
            created_at = earlier.created_at if earlier else 0.0
            if paths := list_superseded_paths(session.home, script.folder, self.previous.id, created_at):
                task = replace(task, superseded={"version": self.previous.version + 1, "paths": paths})
        record = JobRecord(
            folder=script.folder,
            mappings=[replace(mapping, here=mapping.here.resolve()) for mapping in mappings],
            script=script.program,
            created_at=created_at,
            uploaded_at=uploaded_at,
            starts_over=starts_over,
            is_kept_at_home=has_private_results and self._may_use_lenders,
            past_attempts=self.previous.attempts if self.previous else None,
            arrived_attempt=0,
        )
        task = replace(task, metadata={**task.metadata, **script.describe_commit(upload)})
        # After its identity, which the spelling of a folder must not change.
        return script.add_local_path(task), upload, record

    def choose_machines(self, record: JobRecord) -> str:
        """Return the request's `Machines` if the files decide it. The job could otherwise move to a lender later."""
        if record.is_kept_at_home:
            return "own"
        was_kept_at_home = self._earlier_record is not None and self._earlier_record.is_kept_at_home
        return "any" if was_kept_at_home and not self.options.own_machines else ""

    def _confirm_awaited_results(self, names: Sequence[str], lender: Lender) -> bool:
        """Say whether the private results of the awaited jobs may go to a lender. Their paths are not known yet."""
        subject = f"Git may ignore results that {join_first(names, str)} writes on your own machines"
        answer = self.submitter.ask(f"{subject}. Send them to {lender.name}, whose owner can read them?")
        if answer is None:
            self.submitter.session.output.warn(
                f"{subject}, and those do not go to {lender.name}",
                "add --own-machines, or wait for the results and send them with --include",
            )
        return bool(answer)

    @property
    def _continued_id(self) -> str:
        return self.previous.id if self.previous else self.replaced_id

    @cached_property
    def _earlier_record(self) -> JobRecord | None:
        return find_job(self.submitter.session.home, self._continued_id) if self._continued_id else None

    @property
    def _may_use_lenders(self) -> bool:
        return not self.options.own_machines and (self.known["HasLenders"] or bool(self.options.on))

    def _find_lender(self, task: SingleTask) -> Lender | None:
        if not self._may_use_lenders:
            return None
        if not self.options.on and self.previous:
            return self.previous.lender
        if not self.options.on and self.kind is not Kind.JOB:  # its many jobs may go anywhere
            return Lender()
        return predict_lender(self.submitter.session, render_ensemble(task), on=self.options.on)


def select_project_upload(
    session: SiteSession, folder: Path, options: UploadOptions, run: RunCircumstances
) -> SelectedUpload:
    """Decide what travels, and say what a person would not expect. Raises Refusal."""
    with open_history(session.home, session.output) as history:
        return _ProjectSelector(session, history, folder, options, run).select()


def _map_to_topmost(paths: Collection[str]) -> dict[str, str]:
    """Return for each path the uppermost of the paths that contains it."""
    tops: dict[str, str] = {}
    for path in sorted(paths):
        tops[path] = tops.get(posixpath.dirname(path), path)
    return tops
