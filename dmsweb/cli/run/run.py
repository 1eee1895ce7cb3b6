"""`run`: runs one command as a deployment without a file, prints its log and exits with its exit code."""

import os
import sys
import time
from pathlib import Path
from typing import Any

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.ensemble.text.command import ShellOperatorError, split_plain_command
from deployments.ensemble.text.gpu_shorthand import RAM_WITH_GPU
from deployments.ensemble.text.shorthand import ShorthandError
from dmsweb.cli.arrays.options import ArrayOptions, after_options, array_options
from dmsweb.cli.common.command_line import get_split_arguments
from dmsweb.cli.common.gpu_option import GpuShorthand
from dmsweb.cli.common.on_option import on_option
from dmsweb.cli.common.options import FiniteNumber, Seconds, deadline_option, queue_option
from dmsweb.cli.common.output import EXIT_DMS_ERROR
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.consent import own_machines_option
from dmsweb.cli.costs.price import (
    accept_price_option,
    call_with_price_confirmation,
    create_submitter,
)
from dmsweb.cli.files.folder_option import FolderOrRepository, include_option
from dmsweb.cli.files.stdin import has_input, is_input_ready
from dmsweb.cli.run.docker_syntax import DockerSize, RunCommand
from dmsweb.cli.run.script_options import script_options
from dmsweb.cli.run.timing_options import timing_options
from dmsweb.client.errors import InvalidArgument
from dmsweb.client.job_secrets import add_secrets
from dmsweb.client.results.mapping import ResultMapping
from dmsweb.client.scripts.script_run import ScriptOptions, ScriptRun
from dmsweb.client.single_task import (
    CPU,
    DISK,
    RAM,
    SingleTask,
    escape_placeholders,
    render_ensemble,
)
from dmsweb.client.submission import DeploymentOptions
from dmsweb.client.task_preparation import PreparedTask, Rerun, TaskInputs, prepare_task
from node.machines.rules.executors import get_abilities
lazy from dmsweb.cli.deployments.show import print_inherited_publications
lazy from dmsweb.client.env_files import resolve_env_options

STANDALONE_OPTIONS = frozenset(
    {"cpu", "ram", "memory", "disk", "gpus", "ports", "volumes", "folder", "executor", "pull", "sleep_after"}
    | {"stop_timeout", "fresh_results", "no_resume", "move_after", "on"}
)
CONTAINER_OPTIONS = frozenset({"workdir", "user", "shm_size", "datasets", "sleep_after", "stop_timeout"})
SCRIPT_OPTIONS = frozenset({"project", "additions", "extras", "groups", "python", "script_image"})
SERVICE_OPTIONS = frozenset({"deployment", "files", "no_deps"})


@cli_command(
    "run",
    help="Run a script with its project and packages, or a command in an image. It shows the log, brings the results "
    "back, and returns the exit code. All words after a script are its own.",
    epilog="After an image, the command begins at the first word that is neither an option nor the value of one. "
    "With --executor process or --service, give only the command.",
    cls=RunCommand,
)
@click.argument("words", nargs=-1, type=click.UNPROCESSED, metavar="[SCRIPT | IMAGE]")
@click.option(
    "--service",
    default="",
    metavar="NAME",
    help="Use the image, variables, secrets, volumes and network of this service of the folder's compose file, on "
    "the node of its deployment. Without a command, run the service's.",
)
@click.option(
    "--deployment",
    default="",
    metavar="NAME",
    help="With --service: the deployment, if it is not this folder's. The service is then the deployed one.",
)
@click.option("--file", "-f", "files", multiple=True, help="With --service: take it from this file.")
@click.option("--no-deps", is_flag=True, help="With --service: do not start what it depends on.")
@click.option(
    "--entrypoint", default="", metavar="PROGRAM", help="Replace the entrypoint of the image or service."
)
@click.option(
    "--cpu",
    "--cpus",
    "cpu",
    type=FiniteNumber(),
    help=f"Number of cores, reserved and at most. Default: reserve {CPU}, and also use idle cores.",
)
@click.option(
    "--ram",
    help="Memory, reserved and at most; a bare number is GiB. "
    f"Default: reserve {RAM}, or {RAM_WITH_GPU} with a GPU, and also use free memory.",
)
@click.option("--memory", "-m", type=DockerSize(), help="Memory in Docker's notation, such as 512m.")
@click.option(
    "--shm-size",
    type=DockerSize(),
    help="Size of /dev/shm, such as 2g. Default: half of the memory limit. Its content counts as memory.",
)
@click.option("--workdir", "-w", default="", metavar="DIR", help="Working directory inside the container.")
@click.option("--user", "-u", default="", help="User inside the container; default: the image's user.")
@click.option(
    "--interactive",
    "-i",
    is_flag=True,
    expose_value=False,
    help="Has no effect: input is always sent. -it is the same as --tty.",
)
@click.option("--tty", is_flag=True, help="Give the command a terminal, and attach your terminal to it.")
@click.option(
    "--no-tty",
    "--no-TTY",
    "-T",
    is_flag=True,
    expose_value=False,
    help="Has no effect; accepted for compatibility with Compose.",
)
@click.option(
    "--build", is_flag=True, expose_value=False, help="Has no effect: a changed image is always built."
)
@click.option(
    "--disk",
    default="",
    help=f"Disk to reserve, and the limit; a bare number is GiB. Default: it reserves {DISK} plus the uploaded "
    "folder, and may also use free disk.",
)
@click.option(
    "--gpu",
    "gpus",
    type=GpuShorthand(),
    default="0",
    help="GPUs by number, memory or model: 2, 24GB, A100:2.",
)
@click.option("--name", default="", help="Name of the deployment; default: the command.")
@click.option(
    "--env",
    "-e",
    "environment",
    multiple=True,
    metavar="K[=V]",
    help="Set a variable; without =V, to its value in your shell. May be repeated. "
    "PYTHONUNBUFFERED is 1 unless you set it.",
)
@click.option(
    "--env-file",
    "env_files",
    multiple=True,
    metavar="FILE",
    help="Set the variables in this file, which is written as for compose. May be repeated.",
)
@click.option(
    "--secret",
    "secrets",
    multiple=True,
    metavar="NAME",
    help="Set a variable to its value in your shell, or else in the project's .env. The site stores it as a secret, "
    "and masks it in logs. May be repeated.",
)
@click.option(
    "--port",
    "-p",
    "--publish",
    "ports",
    multiple=True,
    metavar="[[IP:]PUB:]PRIV[/udp]",
    help="Publish a port; without PUB, the node chooses a free one. May be repeated.",
)
@click.option(
    "--volume",
    "-v",
    "volumes",
    multiple=True,
    metavar="NAME:/path[:ro]",
    help="Mount a volume; ro: read-only. May be repeated.",
)
@click.option(
    "--dataset",
    "datasets",
    multiple=True,
    metavar="NAME[@VERSION]:/path",
    help="Mount a dataset, read-only. May be repeated.",
)
@click.option(
    "--upload",
    "folder",
    type=FolderOrRepository(),
    default=None,
    help="Run the command in a copy of this folder. Credentials and ignored files stay at "
    "home. The address of a Git repository, such as https://HOST/PATH.git#BRANCH, works, too.",
)
@include_option
@click.option(
    "--results",
    multiple=True,
    metavar="PATH[:HERE]",
    help="Bring this file or folder back when the command has ended, also after a failure. May be repeated. "
    "Default for a script: all that it has created or changed in its project.",
)
@click.option(
    "--executor",
    type=click.Choice(["docker", "process"]),
    default="docker",
    show_default=True,
    help="Run in a container, or in a sandboxed process.",
)
@click.option(
    "--pull",
    type=click.Choice(["missing", "always", "never"]),
    default=None,
    help="When to pull the image; default: missing, which means only if the node does not have it.",
)
@click.option(
    "--rm/--keep",
    "remove",
    default=False,
    help="Delete the deployment and its log at the end, unless output or results could not come back; default: keep.",
)
@click.option("--detach", "-d", is_flag=True, help="Print the id and return; the command keeps running.")
@queue_option
@deadline_option
@click.option(
    "--timeout",
    type=Seconds(0),
    default=None,
    help="Seconds after which it is shut down, with exit code 3. Not with --detach.",
)
@click.option(
    "--stop-timeout",
    type=Seconds(0),
    help="The time between SIGTERM and SIGKILL, in which it can save a checkpoint; default: 10s, or 60s with "
    "--results; at most 10m.",
)
@click.option(
    "--no-resume",
    is_flag=True,
    help="Start over as a new job, without the files that the script wrote earlier; the tasks of an array never get "
    "those. By default, a job of the same command or --name that has failed or was stopped continues with its results, "
    "as do the failed tasks of a script's array.",
)
@click.option(
    "--fresh-results", is_flag=True, help="Start every attempt without the results of the earlier ones."
)
@click.option(
    "--move-after",
    type=Seconds(1),
    help="If its machine stays offline for this long, such as 12h, continue elsewhere from the last copy of "
    "--results. It may then run twice until that machine is reached.",
)
@click.option(
    "--sleep-after",
    type=Seconds(1),
    help="Scale to zero: run it detached, as a service that frees its capacity after this idle time, such as 30m. "
    "The next request, ssh or forward wakes it with its files. What was in its memory is lost.",
)
@script_options
@after_options
@array_options
@timing_options
@on_option
@own_machines_option
@accept_price_option
def run(
    session: Session,
    words: tuple[str, ...],
    executor: str,
    remove: bool,
    detach: bool,
    timeout: float | None,
    pull: str | None,
    queue: bool,
    deadline: float | None,
    environment: tuple[str, ...],
    env_files: tuple[str, ...],
    secrets: tuple[str, ...],
    folder: Path | str | None,
    include: tuple[str, ...],
    results: tuple[str, ...],
    disk: str,
    service: str,
    deployment: str,
    files: tuple[str, ...],
    no_deps: bool,
    no_resume: bool,
    entrypoint: str,
    ram: str | None,
    memory: str | None,
    tty: bool,
    script_options: ScriptOptions,
    after: dict[str, object],
    array: ArrayOptions | None,
    times: dict[str, str],
    on: str,
    own_machines: bool,
    yes: bool,
    **options: Any,
) -> None:
    """Deploy a task, print its output and exit with its exit code."""
    began_at = time.time()
    _validate_option_placement(service, executor)
    words += tuple(get_split_arguments(click.get_current_context()).command)
    if times and (remove or tty or timeout is not None):
        raise click.UsageError("a schedule runs while nobody waits, so it excludes --rm, --tty and --timeout")
    if times and array is not None:
        raise click.UsageError("an array cannot have a schedule")
    if after and (times or service):
        raise click.UsageError("--after excludes a schedule and --service")
    if times and "When" not in times:
        raise click.UsageError("say when it runs, with --schedule or --every")
    if options["sleep_after"] and (times or array is not None or remove or timeout is not None):
        raise click.UsageError("--sleep-after excludes a schedule, an array, --rm and --timeout")
    detach = detach or bool(times or options["sleep_after"])
    if detach and (remove or timeout is not None):
        raise click.UsageError("--detach does not wait for the end, so it excludes --rm and --timeout")
    if array is not None:
        _validate_array_options(array, results, single=bool(service or tty), detach=detach)
    # As in `exec`, piped input and output do without a terminal.
    tty = tty and (detach or (sys.stdin.isatty() and sys.stdout.isatty() and not session.json))
    if tty and timeout is not None:
        raise click.UsageError("--timeout cannot be used with a terminal")
    if folder is not None and not get_abilities(executor).receives_files:
        raise click.UsageError("--upload needs a container: a sandbox gets no files")
    feeds_stdin = not (detach or array) and has_input()
    if feeds_stdin and not get_abilities(executor).receives_files:
        feeds_stdin = False
        if is_input_ready():
            session.output.log("standard input stays here: a sandbox gets none")
    try:
        takes_image = not service and get_abilities(executor).uses_container_images
        script = ScriptRun.find(words, script_options, folder) if takes_image else None
        image, command = ("", words) if service or script else _split_image_and_command(words, executor)
        result_mappings = list(map(script.map_result if script else ResultMapping.parse, results))
        if script:
            result_mappings = script.add_notebook_result(result_mappings)
        task = SingleTask(
            executor=executor,
            image=image,
            command=command,
            entrypoint=_split_entrypoint(entrypoint),
            pull=pull or "",
            stdin=feeds_stdin,
            tty=tty,
            has_upload=folder is not None,
            ram=memory or ram,
            environment=_resolve_variables(environment, env_files),
            results=[mapping.path for mapping in result_mappings],
            disk=disk or DISK,
            **options,
        )
        if script:
            result_mappings = script.map_results(results, task)
        inputs = TaskInputs.collect(script, folder, include, secrets, result_mappings)
        for mapping in () if array or times or (detach and not script) else result_mappings:
            mapping.require_writable()
        placement = DeploymentOptions(
            on=on, own_machines=own_machines, after=after, queue=queue, deadline_s=deadline
        )
        payload = placement.build_request()
        if service:
            from dmsweb.cli.run.one_off import (  # they load the compose reader
                schedule_one_off,
                submit_one_off,
            )

            prepared = PreparedTask(render_ensemble(task))
            task = add_secrets(session, task, inputs.secret_values)
            payload |= _build_one_off_fields(task) | {"Service": service, "NoDependencies": no_deps}
            if times:
                schedule_one_off(session, payload | times, deployment, files, include=include, yes=yes)
                return
            key = submit_one_off(session, payload, deployment, files, include=include, yes=yes)["EnsembleID"]
        else:
            submitter = create_submitter(session, yes=yes)
            rerun = None if times else Rerun(not no_resume, bool(after), array.members if array else None)
            prepared = prepare_task(
                session, task, inputs, disk=disk, submitter=submitter, options=placement, rerun=rerun
            )
            yes = submitter.price_accepted
            payload |= prepared.build_request()
            if array is not None:
                from dmsweb.cli.arrays.follower import (
                    follow_new_array,
                    print_submitted_array,
                    submit_array_request,
                )

                submitted_array = submit_array_request(session, payload, array, yes=yes)
                prepared.finish_submission(session, submitted_array["ID"])
                if detach:
                    print_submitted_array(session, submitted_array)
                    return
                session.exit(
                    follow_new_array(
                        session,
                        submitted_array,
                        array,
                        timeout_s=timeout,
                        remove=remove,
                        is_script=bool(script),
                    )
                )
            if times:
                from dmsweb.cli.schedules.verbs import submit_schedule

                submit_schedule(session, payload | times, yes=yes)
                return
            key = _submit_job(session, prepared, payload, yes=yes)
            prepared.finish_submission(session, key)
        # The rest of the program loads while the site starts the job.
        from dmsweb.cli.run.submitted_job import SubmittedJob

        job = SubmittedJob(session, key, task, prepared, result_mappings, began_at)
        if detach:
            job.print_id()
            return
        code = job.follow(timeout, remove=remove, is_one_off=bool(service))
    except (ShorthandError, InvalidArgument) as error:
        raise click.UsageError(str(error)) from None
    except Refusal as refusal:
        if session.json:
            session.output.print_json(refusal.to_problem())
        session.output.print_problem(refusal.to_problem())
        code = EXIT_DMS_ERROR
    session.exit(code)


def _submit_job(session: Session, prepared: PreparedTask, payload: dict[str, Any], *, yes: bool) -> str:
    """Continue the previous job, or else deploy a new one. Return the job's id."""
    if prepared.previous:
        prepared.previous.continue_with(create_submitter(session, yes=yes), payload)
        return prepared.previous.id
    accepted = call_with_price_confirmation(session, "/dms/node/deployment/new", payload, yes=yes)
    print_inherited_publications(session, accepted)
    return accepted["EnsembleID"]


def _resolve_variables(assignments: tuple[str, ...], files: tuple[str, ...]) -> list[str]:
    if not (assignments or files):
        return []
    return resolve_env_options(assignments, files, os.environ)


def _validate_option_placement(service: str, executor: str) -> None:
    """Refuse the options that a service decides, and those that need a service or a container."""
    context = click.get_current_context()
    for option in context.command.params:
        is_set = context.get_parameter_source(option.name or "") is click.core.ParameterSource.COMMANDLINE
        if is_set and option.name in (STANDALONE_OPTIONS if service else SERVICE_OPTIONS):
            reason = "the service decides that" if service else "it needs --service"
            raise click.UsageError(f"{option.opts[0]} cannot be used here: {reason}")
        in_sandbox = not get_abilities(executor).has_container_options
        if is_set and option.name in SCRIPT_OPTIONS and (service or in_sandbox):
            raise click.UsageError(f"{option.opts[0]} works only with a script: {DMS} run train.py")
        if is_set and (
            (option.name == "tty" and in_sandbox)
            or (option.name in CONTAINER_OPTIONS and (service or in_sandbox))
        ):
            raise click.UsageError(f"{option.opts[0]} works only with an image: {DMS} run IMAGE")


def _validate_array_options(
    array: ArrayOptions, results: tuple[str, ...], *, single: bool, detach: bool
) -> None:
    """Refuse the options that only a single command can have."""
    if single:
        raise click.UsageError("an array excludes --service and --tty")
    if any(":" in text for text in results):
        raise click.UsageError(
            "each task has a folder for its results: write --results PATH, and --into FOLDER"
        )
    if detach and array.into:
        raise click.UsageError(
            f"--detach does not wait, so it excludes --into; {DMS} deployments array wait --into fetches later"
        )


def _split_entrypoint(entrypoint: str) -> list[str]:
    try:
        return split_plain_command(entrypoint)
    except ShellOperatorError as error:
        raise ShorthandError(f"--entrypoint: {error}; {error.hint}") from None
    except ValueError as error:
        raise ShorthandError(f"--entrypoint {entrypoint}: {error}") from None


def _build_one_off_fields(task: SingleTask) -> dict[str, Any]:
    """Return the options as members of /dms/node/deployment/run."""
    return {
        "Command": list(task.command),
        "Entrypoint": list(task.entrypoint),
        "Environment": [escape_placeholders(variable) for variable in task.environment],
        "Results": list(task.results),
        "Stdin": task.stdin,
        "Name": task.name,
    } | ({"TTY": True} if task.tty else {})


def _split_image_and_command(words: tuple[str, ...], executor: str) -> tuple[str, tuple[str, ...]]:
    if not get_abilities(executor).uses_container_images:
        if not words:
            raise click.UsageError(f"the command is missing: {DMS} run --executor process -- CMD...")
        return "", words
    if not words:
        raise click.UsageError(
            f"the script or the image is missing: {DMS} run train.py, {DMS} run IMAGE -- CMD..., "
            f"or without Docker {DMS} run --executor process -- CMD..."
        )
    return words[0], words[1:]
