"""`compose`: the verbs of Docker Compose. They are the other verbs, with the project as their deployment."""

from functools import cache
from pathlib import Path
from typing import Any

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.command_line import (
    END_OF_OPTIONS,
    PassthroughCommand,
    get_root_command,
    get_split_arguments,
    invoke_command,
)
from dmsweb.cli.common.session import (
    HELP_OPTIONS,
    DmsGroup,
    Session,
    apply_global_options,
    cli_command,
    common_options,
)
from dmsweb.cli.compose.deployed_project import DeployedProject
from dmsweb.cli.compose.inspection import config, port, top
from dmsweb.cli.compose.up import up
from dmsweb.cli.compose.verbs import version
from dmsweb.cli.deployments.control import grace_option, restart, start, stop
from dmsweb.cli.deployments.overview import ls
from dmsweb.cli.deployments.project import resolve_deployment_name, resolve_project_deployment_name
from dmsweb.cli.deployments.project_options import PROJECT, ProjectOptions, get_project_options
from dmsweb.cli.deployments.services import ps, resolve_replica_names
from dmsweb.cli.exec.execute import execute
from dmsweb.cli.files.folder_option import include_option
from dmsweb.cli.logs.logs import logs
from dmsweb.cli.run.docker_syntax import RunCommand
from dmsweb.cli.updates.scale import scale


@click.group(
    "compose",
    cls=DmsGroup,
    help="Run the compose project of this folder with the commands of Docker Compose.",
)
@click.option("--file", "-f", "files", multiple=True, help="Compose file; default: that of this folder.")
@click.option("--project-name", "-p", "name", default="", help="Name of the deployment, and of its volumes.")
@click.option("--profile", "profiles", multiple=True, help="Include this profile; * for all.")
@click.option("--env-file", "env_files", multiple=True, metavar="FILE", help="Variables, in place of .env.")
@click.option(
    "--project-directory",
    "directory",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help="Folder of .env and of relative paths; default: that of the first file.",
)
@common_options
@click.pass_context
def compose(
    ctx: click.Context,
    /,
    files: tuple[str, ...],
    name: str,
    profiles: tuple[str, ...],
    env_files: tuple[str, ...],
    directory: Path | None,
    **options: Any,
) -> None:
    """Make the project the deployment of the verb that follows."""
    session = ctx.ensure_object(Session)
    apply_global_options(session, options)
    ctx.meta[PROJECT] = project = ProjectOptions(files, name, profiles, env_files, directory)
    session.project = cache(lambda: resolve_project_deployment_name(session, project))


for _same in (up, ps, ls, logs, execute, stop, start, restart, scale, port, top, config, version):
    compose.add_command(_same)


@cli_command("down", help="Stop the project and delete its deployment. Its volumes stay.", group=compose)
@click.option(
    "--volumes", "-v", is_flag=True, help="Also delete its volumes, except those of the project's folders."
)
@click.option("--remove-orphans", is_flag=True, expose_value=False, help="Has no effect.")
@grace_option
def down(session: Session, volumes: bool, grace: float | None) -> None:
    """Run `delete --stop`."""
    invoke_command(
        "delete", ["--stop", *["--volumes"] * volumes, *([] if grace is None else [f"--grace={grace}"])]
    )


@cli_command("kill", help="Stop the project or some of its services at once.", group=compose)
@click.argument("services", nargs=-1)
def kill(session: Session, services: tuple[str, ...]) -> None:
    """Run `stop` without a grace period."""
    invoke_command("stop", ["--grace=0", *services])


@cli_command("cp", help="Copy files from or to a service: SERVICE:/path on one side.", group=compose)
@click.argument("source")
@click.argument("target")
@include_option
def copy(session: Session, source: str, target: str, include: tuple[str, ...]) -> None:
    """Run `cp` with the first copy of the service."""
    name = resolve_deployment_name(session, "")

    def qualify_path(text: str) -> str:
        service, colon, path = text.partition(":")
        if not colon or text.startswith((".", "/")):
            return text
        return f"{session.deployment(name)['id']}/{resolve_replica_names(session, name, [service])[0]}:{path}"

    options = [f"--include={path}" for path in include]
    invoke_command("cp", [*options, END_OF_OPTIONS, qualify_path(source), qualify_path(target)])


class ServiceCommand(RunCommand):
    """A verb whose options are those of `run`, which reads them."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Take only the service and --help."""
        other = get_root_command("run")
        assert isinstance(other, PassthroughCommand)
        arguments = other.split(ctx, args, names=1)
        help_options = [word for word in arguments.options if word in HELP_OPTIONS]
        rest = super().parse_args(ctx, [*help_options, *arguments.names])
        get_split_arguments(ctx).options, get_split_arguments(ctx).command = (
            arguments.options,
            arguments.command,
        )
        return rest


@compose.command(
    "run",
    help=f"Run a command as a service of the project would. The options are those of {DMS} run.",
    cls=ServiceCommand,
)
@click.argument("service")
@click.pass_obj
def run(session: Session, service: str) -> None:
    """Run `run --service`."""
    project, arguments = get_project_options(), get_split_arguments(click.get_current_context())
    if project.name and (
        project.files or project.env_files
    ):  # otherwise it reads no files, or they name the volumes
        DeployedProject(session).preserve_services_and_volumes()
    project_options = [f"--file={file}" for file in project.files] + (
        [f"--deployment={project.name}"] if project.name else []
    )
    invoke_command(
        "run",
        [f"--service={service}", *project_options, *arguments.options, END_OF_OPTIONS, *arguments.command],
    )
