"""`exec`: runs a command inside an allocation as if it were local, with a terminal, pipes and its exit code."""

import os
import sys
from collections.abc import Sequence
from typing import Any, Final

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.command_line import (
    END_OF_OPTIONS,
    PassthroughCommand,
    SplitArguments,
    get_split_arguments,
    invoke_command,
)
from dmsweb.cli.common.output import EXIT_DMS_ERROR
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.deployments.project import deployment_argument, resolve_deployment_and_services
from dmsweb.cli.deployments.services import resolve_replica_names
from dmsweb.cli.exec.window import get_window_size
lazy from dmsweb.cli.exec.terminal import run_exec_session

EXEC: Final = "/dms/node/allocation/exec"


class ExecCommand(PassthroughCommand):
    """The verb `exec`. Only the site knows whether its second word is an allocation or begins the command."""

    def split(self, ctx: click.Context, args: Sequence[str], names: int | None = None) -> SplitArguments:
        """Take two names if `--` follows them, and otherwise one."""
        both = super().split(ctx, args, names=2)
        return both if names == 2 or (both.marked and not both.unknown) else super().split(ctx, args)


@cli_command(
    "exec",
    help=f"Run a command inside a running allocation: {DMS} exec web ls /. Without a command, start a shell. "
    "A failed or stopped job opens with its code, packages and results. "
    "If the second word is the name of an allocation, it selects that allocation; "
    "write -- before the command to avoid this.",
    cls=ExecCommand,
)
@deployment_argument
@click.argument("allocation", default="")
@click.option(
    "-i",
    "--interactive",
    is_flag=True,
    help="Has no effect: input is always sent. Accepted because similar tools need it.",
)
@click.option(
    "-t",
    "--tty",
    "tty",
    is_flag=True,
    default=None,
    help="Give the command a terminal; default: if this is a terminal.",
)
@click.option(
    "-T",
    "--no-tty",
    "no_tty",
    is_flag=True,
    help="Give the command no terminal, so that stdout and stderr stay separate.",
)
@click.option(
    "--user", "-u", default="", help="User inside the container (docker only); default: the workload's user."
)
@click.option(
    "--env", "-e", "variables", multiple=True, metavar="K[=V]", help="Set a variable. May be repeated."
)
@click.option("--workdir", "-w", default="", metavar="DIR", help="Run it in this folder; that needs a shell.")
def execute(
    session: Session,
    deployment: str,
    allocation: str,
    interactive: bool,
    tty: bool | None,
    no_tty: bool,
    user: str,
    variables: tuple[str, ...],
    workdir: str,
) -> None:
    """Invoke /dms/node/allocation/exec and run the session. Exit with 125 if dms fails, not the command."""
    ctx = click.get_current_context()
    arguments = get_split_arguments(ctx)
    use_tty = (bool(tty) or (sys.stdin.isatty() and sys.stdout.isatty())) and not no_tty and not session.json
    payload = {"Command": _wrap_command(arguments.command, variables, workdir)} | build_terminal_fields(
        use_tty
    )
    if user:
        payload["User"] = user
    try:
        deployment, names = resolve_deployment_and_services(session, (deployment, allocation))
        if (
            arguments.command
            and not (arguments.marked or names)
            and _is_next_word_allocation(session, deployment, arguments)
        ):
            _reinvoke_with_allocation(ctx, arguments)
        payload |= {
            "EnsembleID": deployment,
            "AllocationName": _resolve_single_allocation(session, deployment, names),
        }
        code = run_exec_session(session, session.call(EXEC, payload)["Path"], use_tty)
    except Refusal as refusal:
        document = refusal.to_problem()
        if session.json:
            session.output.print_json_line(document)
        session.output.print_problem(document)
        code = EXIT_DMS_ERROR
    session.exit(code)


def _wrap_command(argv: list[str], variables: Sequence[str], workdir: str) -> list[str]:
    """Return a command with its variables and folder. The image's own programs set them, so every site runs it."""
    assignments = [
        variable if "=" in variable else f"{variable}={os.environ[variable]}"
        for variable in variables
        if "=" in variable or variable in os.environ
    ]
    if assignments:
        argv = ["env", *assignments, *(argv or ["sh"])]
    return ["sh", "-c", 'cd -- "$0" && exec "$@"', workdir, *(argv or ["sh"])] if workdir else argv


def _is_next_word_allocation(session: Session, deployment: str, arguments: SplitArguments) -> bool:
    """Return whether the word after the deployment names one of its allocations, or a service with copies."""
    try:
        document = session.deployment(deployment)
    except Refusal as refusal:
        if refusal.status != 403:
            raise
        return len(arguments.command) == 1  # a token may allow the behavior, and no list
    specs, placed = document["ensemble"]["V1"]["allocations"], document["manifest"].get("allocations", {})
    names = {*specs, *placed, *(spec.get("copy_of") for spec in specs.values())}
    names |= {
        name for key, allocation in placed.items() for name in (key.partition(".")[2], allocation["id"])
    }
    return arguments.command[0].partition("~")[0] in names


def _reinvoke_with_allocation(ctx: click.Context, arguments: SplitArguments) -> None:
    """Run the verb with the first word of the command as the allocation. More options may follow that word."""
    assert isinstance(ctx.command, ExecCommand)
    again = ctx.command.split(ctx, [*arguments.names, *arguments.options, *arguments.command], names=2)
    ctx.command.make_context(ctx.info_name, again.options, parent=ctx.parent)  # refuses wrong options
    for option in ("--home", "--url", "--token"):
        if again.values.get(option) != arguments.values.get(option):
            raise click.UsageError(f"write {option} before {again.names[-1]}, or end the options with --")
    invoke_command("exec", [*again.names, *again.options, END_OF_OPTIONS, *again.command])


def build_terminal_fields(has_tty: bool) -> dict[str, Any]:
    """Return the members of a request that describe this terminal."""
    rows, columns = get_window_size()
    fields: dict[str, object] = {"TTY": has_tty, "Rows": rows, "Columns": columns}
    if has_tty and os.environ.get("TERM", "") not in ("", "dumb", "unknown"):
        fields["Term"] = os.environ["TERM"]
    return fields


def _resolve_single_allocation(session: Session, deployment: str, names: tuple[str, ...]) -> str:
    """Return the allocation that the names mean. Of a service with copies, that is the first one that runs."""
    if len(names) > 1:
        raise click.UsageError(
            f"name one service, and write -- before the command: {DMS} exec {names[0]} -- {names[1]}"
        )
    return resolve_replica_names(session, deployment, names)[0] if names else ""
