"""`compose`: the verbs of Docker Compose. They are the other verbs, with the project as their deployment."""

from __future__ import annotations

from functools import cache
from typing import Any

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.accounts.price import agreed
from dmsweb.cli.change.scale import scale
from dmsweb.cli.common.command_line import MARK, WithCommand, invoke, split_of, verb_named
from dmsweb.cli.common.session import Session, Verbs, apply, common_options, verb
from dmsweb.cli.deployment.control import restart, start, stop
from dmsweb.cli.deployment.execute import execute
from dmsweb.cli.deployment.overview import ls
from dmsweb.cli.deployment.project import PROJECT, Project, meant, typed_project
from dmsweb.cli.deployment.services import ps
from dmsweb.cli.deployment.waiting import last_lines
from dmsweb.cli.familiar.deployed import Deployed
from dmsweb.cli.familiar.verbs import version
from dmsweb.cli.log.logs import logs
from dmsweb.cli.run.docker_ways import RunCommand
from dmsweb.cli.run.one_off import start_and_wait


@click.group("compose", cls=Verbs, help="Run the compose project of this folder with the verbs of Compose.")
@click.option("--file", "-f", "files", multiple=True, help="Compose file; default: that of this folder.")
@click.option("--project-name", "-p", "name", default="", help="Name of the deployment, and of its volumes.")
@click.option("--profile", "profiles", multiple=True, help="Include this profile; * for all.")
@click.option("--env-file", "env_files", multiple=True, metavar="FILE", help="Variables, in place of .env.")
@common_options
@click.pass_context
def compose(
    ctx: click.Context,
    /,
    files: tuple[str, ...],
    name: str,
    profiles: tuple[str, ...],
    env_files: tuple[str, ...],
    **options: Any,
) -> None:
    """Make the project the deployment of the verb that follows."""
    session = ctx.ensure_object(Session)
    apply(session, options)
    ctx.meta[PROJECT] = project = Project(files, name, profiles, env_files)
    session.project = cache(lambda: project.called(session))


for _same in (ps, ls, logs, execute, stop, start, restart, scale, version):
    compose.add_command(_same)


def _each(option: str, values: tuple[str, ...]) -> list[str]:
    return [f"{option}={value}" for value in values]


@verb(
    "up",
    help="Deploy the project, or change what differs, and wait until it is up. Then print its logs until Ctrl-C "
    "stops it.",
    group=compose,
)
@click.argument("services", nargs=-1, metavar="")
@click.option("--detach", "-d", "--wait", "detach", is_flag=True, help="Return when it is up.")
@click.option(
    "--build",
    "--remove-orphans",
    is_flag=True,
    expose_value=False,
    help="Has no effect: changed images are always built, and dropped services end.",
)
@agreed
def up(session: Session, services: tuple[str, ...], detach: bool, yes: bool) -> None:
    """Run `apply`, and `start` for what that leaves ended. Without --detach, run `logs` and `stop`."""
    if services:
        raise click.UsageError(
            f"up takes the whole project; {DMS} compose start {services[0]} starts one service of it again"
        )
    project, name = typed_project(), meant(session, "")
    source = _each("--file", project.files) + _each("--profile", project.profiles)
    source += _each("--env-file", project.env_files)
    deployed = Deployed(session)
    deployed.tell_former_volumes(yes=yes)
    deployed.adopt()
    before = deployed.ended()
    invoke("apply", [*source, f"--name={name}", "--wait", *(["--yes"] if yes else [])])
    if before and (ended := [key for key, run in deployed.ended().items() if before.get(key) == run]):
        document = start_and_wait(session, name, ended, yes=yes)
        if document["status"] == "Failed" or "unwell" in document or document.get("timed_out"):
            last_lines(session, document)
            raise Refusal(
                "not_started", f"{', '.join(ended)} did not come up", hint=f"{DMS} show {name} says why"
            )
    if detach:
        return
    try:
        invoke("logs", ["--follow"])
    except KeyboardInterrupt:
        session.interrupted = False
        session.output.log(f"stopping {name}; press Ctrl-C again to return without waiting")
        invoke("stop", ["--wait"])


@verb("down", help="Stop the project and delete its deployment. Its named volumes stay.", group=compose)
@click.option(
    "--volumes", "-v", is_flag=True, help="Also delete its volumes, except those of the project's folders."
)
@click.option("--remove-orphans", is_flag=True, expose_value=False, help="Has no effect.")
def down(session: Session, volumes: bool) -> None:
    """Run `delete --stop`."""
    invoke("delete", ["--stop", *(["--volumes"] if volumes else [])])


class ServiceCommand(RunCommand):
    """A verb whose options are those of `run`, which reads them."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Take only the service and --help."""
        other = verb_named("run")
        assert isinstance(other, WithCommand)
        found = other.split(ctx, args, names=1)
        asked = [word for word in found.options if word == "--help"]
        rest = super().parse_args(ctx, [*asked, *found.names])
        split_of(ctx).options, split_of(ctx).command = found.options, found.command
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
    project, found = typed_project(), split_of(click.get_current_context())
    if project.name and (
        project.files or project.env_files
    ):  # otherwise it reads no files, or they name the volumes
        Deployed(session).adopt()
    named = _each("--file", project.files) + ([f"--deployment={project.name}"] if project.name else [])
    invoke("run", [f"--service={service}", *named, *found.options, MARK, *found.command])
