"""Brings a script's folder up to date, and chooses its files as a local run would find them."""

import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import cache, cached_property, partial

from deployments.ensemble.job_defaults import GETS_PRIVATE_RESULTS
from dmsweb.client import answers
from dmsweb.client.history.jobs import JobRecord, find_job
from dmsweb.client.reporting import join_first
from dmsweb.client.rerun.previous_job import PreviousJob
from dmsweb.client.rerun.superseded import list_superseded_paths
from dmsweb.client.rerun.unfetched import bring_missing_results
from dmsweb.client.results.mapping import ResultMapping
from dmsweb.client.scripts.lender import Lender, predict_lender
from dmsweb.client.scripts.project_upload import RunCircumstances, select_project_upload
from dmsweb.client.scripts.script_run import ScriptRun
from dmsweb.client.selection.git import load_local_git_rules
from dmsweb.client.selection.upload import SelectedUpload, UploadOptions
from dmsweb.client.single_task import SingleTask, render_ensemble
from dmsweb.client.submission import DeploymentOptions, Submitter


class Kind(Enum):
    """The work that a script is submitted as."""

    JOB = auto()
    ARRAY = auto()
    SCHEDULE = auto()


@dataclass(frozen=True, kw_only=True)
class ScriptSubmission:
    """One submission. `known` is what the site knows about the folder's jobs, of which it continues `previous`."""

    submitter: Submitter
    script: ScriptRun
    options: DeploymentOptions
    known: answers.PreviousJobResponse
    previous: PreviousJob | None
    kind: Kind
    resume: bool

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
        run = RunCircumstances(
            script=script.program,
            starts_over=starts_over,
            continued_id=self.previous.id if self.previous else "",
            find_lender=cache(partial(self._find_lender, task)),
            ask=self.submitter.ask,
        )
        upload = select_project_upload(session, script.folder, script.complete_upload_options(selection), run)

        has_private_results = bool(upload.private_results)
        if awaited := self.options.list_unmounted_dependencies():
            lender = run.find_lender()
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

    @cached_property
    def _earlier_record(self) -> JobRecord | None:
        return find_job(self.submitter.session.home, self.previous.id) if self.previous else None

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
