"""`exec`: runs a command inside an allocation as if it were local, with a terminal, pipes and its exit code."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Sequence
from typing import Any, Final

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.command_line import MARK, Split, WithCommand, invoke, split_of
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.project import deployment_argument, meant_with_services
from dmsweb.cli.deployment.services import copies_of

EXEC: Final = "/dms/node/allocation/exec"
EXIT_OURS = 125


class ExecCommand(WithCommand):
    """The verb `exec`. Only the site knows whether its second word is an allocation or begins the command."""

    def split(self, ctx: click.Context, args: Sequence[str], names: int | None = None) -> Split:
        """Take two names if `--` follows them, and otherwise one."""
        both = super().split(ctx, args, names=2)
        return both if names == 2 or (both.marked and not both.unknown) else super().split(ctx, args)


@verb(
    "exec",
    help=f"Run a command inside a running allocation: {DMS} exec web ls /. Without a command, start a shell. A second "
    "word that names an allocation means that one; -- before the command settles it.",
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
    typed = split_of(ctx)
    use_tty = (bool(tty) or (sys.stdin.isatty() and sys.stdout.isatty())) and not no_tty and not session.json
    payload = {"Command": _command(typed.command, variables, workdir)} | terminal_members(use_tty)
    if user:
        payload["User"] = user
    try:
        from dmsweb.cli.deployment.terminal import carry

        deployment, names = meant_with_services(session, (deployment, allocation))
        if typed.command and not (typed.marked or names) and _names_allocation(session, deployment, typed):
            _again_with_allocation(ctx, typed)
        payload |= {"EnsembleID": deployment, "AllocationName": _one_of(session, deployment, names)}
        code = carry(session, session.call(EXEC, payload)["Path"], use_tty)
    except Refusal as refusal:
        document = refusal.to_problem()
        if session.json:
            session.output.json_line(document)
        session.output.problem(document)
        code = EXIT_OURS
    session.exit(code)


def _command(words: list[str], variables: Sequence[str], workdir: str) -> list[str]:
    """Return a command with its variables and folder. The image's own programs set them, so every site runs it."""
    given = [
        one if "=" in one else f"{one}={os.environ[one]}"
        for one in variables
        if "=" in one or one in os.environ
    ]
    if given:
        words = ["env", *given, *(words or ["sh"])]
    return ["sh", "-c", 'cd -- "$0" && exec "$@"', workdir, *(words or ["sh"])] if workdir else words


def _names_allocation(session: Session, deployment: str, typed: Split) -> bool:
    """Return whether the word after the deployment names one of its allocations, or a service with copies."""
    try:
        document = session.deployment(deployment)
    except Refusal as refusal:
        if refusal.status != 403:
            raise
        return len(typed.command) == 1  # a token may allow the behavior, and no list
    specs, placed = document["ensemble"]["V1"]["allocations"], document["manifest"].get("allocations", {})
    names = {*specs, *placed, *(spec.get("copy_of") for spec in specs.values())}
    names |= {name for key, one in placed.items() for name in (key.partition(".")[2], one["id"])}
    return typed.command[0].partition("~")[0] in names


def _again_with_allocation(ctx: click.Context, typed: Split) -> None:
    """Run the verb with the first word of the command as the allocation. More options may follow that word."""
    assert isinstance(ctx.command, ExecCommand)
    again = ctx.command.split(ctx, [*typed.names, *typed.options, *typed.command], names=2)
    ctx.command.make_context(ctx.info_name, again.options, parent=ctx.parent)  # refuses wrong options
    for option in ("--home", "--url", "--token"):
        if again.values.get(option) != typed.values.get(option):
            raise click.UsageError(f"write {option} before {again.names[-1]}, or end the options with --")
    invoke("exec", [*again.names, *again.options, MARK, *again.command])


def terminal_members(has_tty: bool) -> dict[str, Any]:
    """Return the members of a request that describe this terminal."""
    rows, columns = window()
    members: dict[str, object] = {"TTY": has_tty, "Rows": rows, "Columns": columns}
    if has_tty and os.environ.get("TERM", "") not in ("", "dumb", "unknown"):
        members["Term"] = os.environ["TERM"]
    return members


def _one_of(session: Session, deployment: str, names: tuple[str, ...]) -> str:
    """Return the allocation that the names mean. Of a service with copies, that is the first one that runs."""
    if len(names) > 1:
        raise click.UsageError(
            f"name one service, and write -- before the command: {DMS} exec {names[0]} -- {names[1]}"
        )
    return copies_of(session, deployment, names)[0] if names else ""


def window() -> tuple[int, int]:
    """Return the rows and columns of this terminal, or 24 x 80 without one."""
    for stream in (sys.stdout, sys.stdin, sys.stderr):
        try:
            size = os.get_terminal_size(stream.fileno())
        except (OSError, ValueError):
            continue
        if size.lines and size.columns:
            return min(size.lines, 1_000), min(size.columns, 1_000)
    fallback = shutil.get_terminal_size((80, 24))
    return fallback.lines, fallback.columns
