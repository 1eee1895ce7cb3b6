"""The steps between the options of `run` and its ensemble, which the command line and the Python API share."""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path

from capabilities.rules.refusal import Refusal
from deployments.spec.ensemble.job_defaults import RUN_FOLDER
from dmsweb.client import answers
from dmsweb.client.errors import InvalidArgument
from dmsweb.client.files.repository import RepositoryUpload
from dmsweb.client.files.results.mapping import ResultMapping
from dmsweb.client.files.selection.upload import SelectedUpload
from dmsweb.client.files.upload import prepare_upload
from dmsweb.client.history.database import open_history
from dmsweb.client.history.jobs import JobRecord, save_job
from dmsweb.client.job_secrets import add_secrets, read_secret_values
from dmsweb.client.rerun.changed_files import describe_earlier_results
from dmsweb.client.rerun.command_lock import lock_command
from dmsweb.client.rerun.previous_job import (
    PreviousJob,
    RunIdentity,
    encode_folder,
    fetch_previous_job,
    fetch_settled_job,
    find_array_to_continue,
    find_job_to_continue,
)
from dmsweb.client.script.script_run import ScriptRun
from dmsweb.client.script.submission import Kind, ScriptSubmission
from dmsweb.client.session import SiteSession
from dmsweb.client.single_task import (
    SingleTask,
    render_ensemble,
    upload_task_folder,
)
from dmsweb.client.site_release import require_current_site
from dmsweb.client.submission import DeploymentOptions, Submitter, require_valid_ensemble
lazy from deployments.operations.array.rules.grid import ParameterGrid


@dataclass(frozen=True, slots=True)
class TaskInputs:
    """The files and values that a task takes from this computer. `folder` may be the address of a repository."""

    script: ScriptRun | None
    folder: Path | str | None
    include: Sequence[str]
    secret_values: Mapping[str, str]
    # The places to which the results of a single job return.
    mappings: Sequence[ResultMapping] = ()

    @classmethod
    def collect(
        cls,
        script: ScriptRun | None,
        upload: Path | str | None,
        include: Sequence[str],
        secrets: Sequence[str],
        mappings: Sequence[ResultMapping] = (),
    ) -> TaskInputs:
        """Return the inputs for the options of `run`. Raises InvalidArgument."""
        folder = script.folder if script else upload
        return cls(script, folder, include, read_secret_values(secrets, folder), mappings)


@dataclass(frozen=True, slots=True)
class Rerun:
    """The options that decide whether a job or an array continues an unfinished one."""

    resume: bool
    has_predecessors: bool
    array_fields: Mapping[str, object] | None = None


@dataclass(frozen=True, slots=True)
class PreparedTask:
    """The ensemble of a task whose files and secrets the site has. It continues the job `previous`, if there is one."""

    ensemble: str
    script: ScriptRun | None = None
    upload: SelectedUpload | None = None
    previous: PreviousJob | None = None
    previous_array_id: str = ""
    record: JobRecord | None = None
    # The value for the request's `Machines`, if the upload decides it.
    machines: str = ""
    # An equal command waits for it.
    lock: ExitStack = field(default_factory=ExitStack)

    def finish_submission(self, session: SiteSession, job_id: str) -> None:
        """Remember the job or array that the site has accepted, and let an equal command go on."""
        with self.lock:
            if self.record:
                with open_history(session.home, session.output) as history:
                    save_job(history, job_id, self.record)

    def build_request(self) -> dict[str, str]:
        """Return its fields of the request for a new deployment or array."""
        fields = {"Ensemble": self.ensemble, "Continues": self.previous_array_id, "Machines": self.machines}
        return {name: value for name, value in fields.items() if value}

    def explain_failure(self, output: str) -> list[str]:
        """Return hints for the job that has failed with this output."""
        missing_paths = self.upload.explain_missing_paths(output) if self.upload else ""
        hints = [missing_paths] if missing_paths else []
        return hints + (self.script.explain_failure("" if hints else output) if self.script else [])


def prepare_task(
    session: SiteSession,
    task: SingleTask,
    inputs: TaskInputs,
    *,
    disk: str,
    submitter: Submitter,
    options: DeploymentOptions,
    rerun: Rerun | None,
) -> PreparedTask:
    """Send a task's inputs to the site. All that can be refused comes before the upload, also its price.

    `disk` is the size that the person has named, if any. The task of a schedule has no `rerun`.
    Raises ShorthandError, InvalidArgument or Refusal.
    """
    script, is_name_chosen = inputs.script, bool(task.name)
    array_fields = rerun.array_fields if rerun else None
    if inputs.include and inputs.folder is None:
        raise InvalidArgument("--include needs a script or --upload")
    if script:
        require_current_site(session)
        task = script.complete_task(task)
    else:  # a script has asked the site already, which checks it below
        require_valid_ensemble(render_ensemble(task))
    selection = task.build_upload_options(inputs.include)
    words = (
        _expand_grid_words(selection.command, array_fields) if array_fields is not None else selection.command
    )
    if script:
        script.require_paths_in_job(task, words, options.list_mounts())
        if line := script.describe_other_start():
            session.output.log(line)
    elif list(words) != list(selection.command):
        require_current_site(session)
    selection = replace(selection, command=words)

    identity = RunIdentity.derive(task, inputs.folder, inputs.secret_values, is_name_chosen=is_name_chosen)
    if array_fields is not None:
        identity = identity.narrow_to_array(task, array_fields, options.after)
    has_results = bool(task.results or task.has_upload) and not task.sleep_after
    can_continue = rerun is not None and bool(
        script or (is_name_chosen and has_results and array_fields is None)
    )
    with ExitStack() as lock:
        prepared, known = PreparedTask("", script), None
        if rerun and can_continue:
            task = replace(task, metadata=identity.build_metadata())
            lock.push(lock_command(session, identity.key))
            prepared, known = _find_work_to_continue(session, prepared, identity, task, rerun)
        upload: SelectedUpload | RepositoryUpload | None = None
        if script:
            submission = ScriptSubmission(
                submitter=submitter,
                script=script,
                options=options,
                known=known or fetch_previous_job(session, identity),
                previous=prepared.previous,
                kind=Kind.SCHEDULE if rerun is None else Kind.ARRAY if identity.is_array else Kind.JOB,
                resume=rerun is None or rerun.resume,
            )
            task, upload, record = submission.prepare(task, selection, inputs.mappings)
            prepared = replace(prepared, record=record, machines=submission.choose_machines(record))
        elif inputs.folder is not None:
            upload = prepare_upload(session, inputs.folder, selection)

        if isinstance(
            inputs.folder, Path
        ):  # `compare` finds the runs of a project by it, also those of a sweep
            task = replace(task, metadata={**task.metadata, RUN_FOLDER: encode_folder(inputs.folder)})
        if isinstance(upload, SelectedUpload):
            task = replace(task, metadata={**task.metadata, **describe_earlier_results(session, upload)})
        if not (disk or task.sleep_after):  # a service keeps its files, so it keeps a fixed limit
            task = replace(task, uses_free_disk=True)
        submitter.check_ensemble(render_ensemble(task), options)
        task = add_secrets(session, task, inputs.secret_values)
        ensemble = (
            render_ensemble(task) if upload is None else upload_task_folder(session, task, upload, disk=disk)
        )
        selected = upload if isinstance(upload, SelectedUpload) else None
        return replace(prepared, ensemble=ensemble, upload=selected, lock=lock.pop_all())


def _find_work_to_continue(
    session: SiteSession, prepared: PreparedTask, identity: RunIdentity, task: SingleTask, rerun: Rerun
) -> tuple[PreparedTask, answers.PreviousJobResponse]:
    """Return the task with the job or array that it continues, and the site's response. Raises Refusal."""
    resume = rerun.resume and not task.fresh_results
    if identity.is_array:
        known = (fetch_settled_job if resume else fetch_previous_job)(session, identity)
        return replace(
            prepared, previous_array_id=find_array_to_continue(identity, known) if resume else ""
        ), known
    known = fetch_settled_job(session, identity)
    previous = find_job_to_continue(session, identity, known, task.results, resume=resume)
    if previous and rerun.has_predecessors:
        detail = f"{previous.name} ({previous.id[:8]}) has not finished, and cannot wait for other work again"
        hint = "leave out --after to continue it, or add --no-resume to start over"
        raise Refusal("job_unfinished", detail, status=409, hint=hint)
    return replace(prepared, previous=previous), known


def _expand_grid_words(words: Sequence[str], array_fields: Mapping[str, object]) -> list[str]:
    """Return the words that the tasks of an array get, so that the paths which a grid names travel, too."""
    axes = array_fields.get("Grid")
    return ParameterGrid.parse(axes if isinstance(axes, list) else ()).expand_words(words)
