"""The steps between the options of `run` and its ensemble, which the command line and the Python API share."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from capabilities.rules.refusal import Refusal
from deployments.spec.ensemble.job_defaults import RUN_FOLDER
from dmsweb.client.errors import InvalidArgument
from dmsweb.client.files.selection.upload import SelectedUpload
from dmsweb.client.files.upload import prepare_upload
from dmsweb.client.job_secrets import add_secrets, read_secret_values
from dmsweb.client.rerun.previous_job import (
    PreviousJob,
    RunIdentity,
    encode_folder,
    find_array_to_continue,
    find_job_to_continue,
)
from dmsweb.client.script.script_run import ScriptRun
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

    @classmethod
    def collect(
        cls,
        script: ScriptRun | None,
        upload: Path | str | None,
        include: Sequence[str],
        secrets: Sequence[str],
    ) -> TaskInputs:
        """Return the inputs for the options of `run`. Raises InvalidArgument."""
        folder = script.folder if script else upload
        return cls(script, folder, include, read_secret_values(secrets, folder))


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

    def build_request(self) -> dict[str, str]:
        """Return its fields of the request for a new deployment or array."""
        return {"Ensemble": self.ensemble} | (
            {"Continues": self.previous_array_id} if self.previous_array_id else {}
        )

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
    script, upload, previous, is_name_chosen = inputs.script, None, None, bool(task.name)
    array_fields, previous_array_id = rerun.array_fields if rerun else None, ""
    if inputs.include and inputs.folder is None:
        raise InvalidArgument("--include needs a script or --upload")
    if script:
        require_current_site(session)
        task = script.complete_task(task)
    else:  # a script has asked the site already, which checks it below
        require_valid_ensemble(render_ensemble(task))
    has_results = bool(task.results or task.has_upload) and not task.sleep_after
    selection = task.build_upload_options(inputs.include)
    if script:
        words = _expand_grid_words(selection.command, array_fields or {})
        script.require_paths_in_job(task, words, options.list_mounts())
        if line := script.describe_other_start():
            session.output.log(line)
    if rerun and array_fields is not None:
        words = _expand_grid_words(selection.command, array_fields)
        if not script and words != list(selection.command):
            require_current_site(session)
        selection = replace(selection, command=words)
        if script:
            identity = RunIdentity.derive(
                task, inputs.folder, inputs.secret_values, is_name_chosen=is_name_chosen
            ).narrow_to_array(task, array_fields, options.after)
            task = replace(task, metadata=identity.build_metadata())
            previous_array_id = find_array_to_continue(
                session, identity, resume=rerun.resume and not task.fresh_results
            )
    elif rerun and has_results and (script or is_name_chosen):
        identity = RunIdentity.derive(
            task, inputs.folder, inputs.secret_values, is_name_chosen=is_name_chosen
        )
        task = replace(task, metadata=identity.build_metadata())
        previous = find_job_to_continue(
            session, identity, task.results, resume=rerun.resume and not task.fresh_results
        )
        if previous and rerun.has_predecessors:
            detail = (
                f"{previous.name} ({previous.id[:8]}) has not finished, and cannot wait for other work again"
            )
            hint = "leave out --after to continue it, or add --no-resume to start over"
            raise Refusal("job_unfinished", detail, status=409, hint=hint)
    if isinstance(inputs.folder, Path):  # `compare` finds the runs of a project by it, also those of a sweep
        task = replace(task, metadata={**task.metadata, RUN_FOLDER: encode_folder(inputs.folder)})
    if inputs.folder is not None:
        upload = prepare_upload(
            session, inputs.folder, script.complete_upload_options(selection) if script else selection
        )
    if script and isinstance(upload, SelectedUpload):
        task = replace(task, metadata={**task.metadata, **script.describe_commit(upload)})
    if script:  # after its identity, which the spelling of a folder must not change
        task = script.add_local_path(task)
    if not (disk or task.sleep_after):  # a service keeps its files, so it keeps a fixed limit
        task = replace(task, uses_free_disk=True)
    submitter.check_ensemble(render_ensemble(task), options)
    task = add_secrets(session, task, inputs.secret_values)
    ensemble = (
        render_ensemble(task) if upload is None else upload_task_folder(session, task, upload, disk=disk)
    )
    selected = upload if isinstance(upload, SelectedUpload) else None
    return PreparedTask(ensemble, script, selected, previous, previous_array_id)


def _expand_grid_words(words: Sequence[str], array_fields: Mapping[str, object]) -> list[str]:
    """Return the words that the tasks of an array get, so that the paths which a grid names travel, too."""
    axes = array_fields.get("Grid")
    return ParameterGrid.parse(axes if isinstance(axes, list) else ()).expand_words(words)
