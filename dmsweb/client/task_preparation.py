"""The steps between the options of `run` and its ensemble, which the command line and the Python API share."""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

from capabilities.rules.refusal import Refusal
from deployments.ensemble.job_defaults import RUN_FOLDER
from dmsweb.client import answers
from dmsweb.client.errors import InvalidArgument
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
from dmsweb.client.results.mapping import ResultMapping
from dmsweb.client.scripts.script_run import ScriptRun
from dmsweb.client.scripts.submission import Kind, ScriptSubmission
from dmsweb.client.selection.upload import SelectedUpload, UploadOptions
from dmsweb.client.session import SiteSession
from dmsweb.client.single_task import (
    SingleTask,
    render_ensemble,
    upload_task_folder,
)
from dmsweb.client.site_release import require_current_site
from dmsweb.client.submission import DeploymentOptions, Submitter, require_valid_ensemble
from dmsweb.client.uploads.repository import RepositoryUpload
from dmsweb.client.uploads.upload import prepare_upload
lazy from deployments.arrays.rules.grid import ParameterGrid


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

    @property
    def kind(self) -> Kind:
        """Whether it is a job or an array."""
        return Kind.JOB if self.array_fields is None else Kind.ARRAY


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
    task, selection = _complete_task(session, task, inputs, options, array_fields or {})
    identity = RunIdentity.derive(task, inputs.folder, inputs.secret_values, is_name_chosen=is_name_chosen)
    if array_fields is not None:
        identity = identity.narrow_to_array(task, array_fields, options.after)
    has_results = bool(task.results or task.has_upload) and not task.sleep_after
    is_named_job = is_name_chosen and has_results and not identity.is_array

    with ExitStack() as lock:
        earlier = _EarlierWork()
        if rerun and (script or is_named_job):
            task = replace(task, metadata=identity.build_metadata())
            lock.push(lock_command(session, identity.key))
            earlier = _find_work_to_continue(session, identity, task, rerun)

        upload: SelectedUpload | RepositoryUpload | None = None
        record, machines = None, ""
        if script:
            submission = ScriptSubmission(
                submitter=submitter,
                script=script,
                options=options,
                known=earlier.known or fetch_previous_job(session, identity),
                previous=earlier.job,
                kind=rerun.kind if rerun else Kind.SCHEDULE,
                resume=rerun is None or rerun.resume,
            )
            task, upload, record = submission.prepare(task, selection, inputs.mappings)
            machines = submission.choose_machines(record)
        elif inputs.folder is not None:
            upload = prepare_upload(session, inputs.folder, selection)

        selected = upload if isinstance(upload, SelectedUpload) else None
        if selected:  # `compare` finds the runs of a project by its folder, also those of a sweep
            labels = {
                RUN_FOLDER: encode_folder(selected.folder),
                **describe_earlier_results(session, selected),
            }
            task = replace(task, metadata={**task.metadata, **labels})
        if not (disk or task.sleep_after):  # a service keeps its files, so it keeps a fixed limit
            task = replace(task, uses_free_disk=True)
        submitter.check_ensemble(render_ensemble(task), options)
        task = add_secrets(session, task, inputs.secret_values)
        ensemble = (
            render_ensemble(task) if upload is None else upload_task_folder(session, task, upload, disk=disk)
        )
        return PreparedTask(
            ensemble, script, selected, earlier.job, earlier.array_id, record, machines, lock.pop_all()
        )


def _complete_task(
    session: SiteSession,
    task: SingleTask,
    inputs: TaskInputs,
    options: DeploymentOptions,
    array_fields: Mapping[str, object],
) -> tuple[SingleTask, UploadOptions]:
    """Return the task as it will run, and the options of its upload. Refuse what cannot work."""
    script = inputs.script
    if inputs.include and inputs.folder is None:
        raise InvalidArgument("--include needs a script or --upload")
    if script:
        require_current_site(session)
        task = script.complete_task(task)
    else:  # the site checks that of a script with its price
        require_valid_ensemble(render_ensemble(task))
    selection = task.build_upload_options(inputs.include)
    words = _expand_grid_words(selection.command, array_fields)
    if script:
        script.require_paths_in_job(task, words, options.list_mounts())
        if line := script.describe_other_start():
            session.output.log(line)
    elif words != list(selection.command):
        require_current_site(session)
    return task, replace(selection, command=words)


class _EarlierWork(NamedTuple):
    """The site's response about earlier runs, and the job or the array that a run continues."""

    known: answers.PreviousJobResponse | None = None
    job: PreviousJob | None = None
    array_id: str = ""


def _find_work_to_continue(
    session: SiteSession, identity: RunIdentity, task: SingleTask, rerun: Rerun
) -> _EarlierWork:
    """Raises Refusal if that work has not ended."""
    resume = rerun.resume and not task.fresh_results
    if identity.is_array and not resume:
        return _EarlierWork()
    known = fetch_settled_job(session, identity)
    if identity.is_array:
        return _EarlierWork(known, array_id=find_array_to_continue(identity, known))
    job = find_job_to_continue(session, identity, known, task.results, resume=resume)
    if job and rerun.has_predecessors:
        detail = f"{job.name} ({job.id[:8]}) has not finished, and cannot wait for other work again"
        hint = "leave out --after to continue it, or add --no-resume to start over"
        raise Refusal("job_unfinished", detail, status=409, hint=hint)
    return _EarlierWork(known, job)


def _expand_grid_words(words: Sequence[str], array_fields: Mapping[str, object]) -> list[str]:
    """Return the words that the tasks of an array get, so that the paths which a grid names travel, too."""
    axes = array_fields.get("Grid")
    return ParameterGrid.parse(axes).expand_words(words) if isinstance(axes, list) else list(words)
