"""`exec`: runs a command inside an allocation as if it were local, with a terminal, pipes and its exit code."""

from __future__ import annotations

import os
import shutil
import sys
from typing import Any

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.project import deployment_argument, meant_with_services
from dmsweb.cli.deployment.services import copies_of

EXEC = "/dms/node/allocation/exec"
EXIT_OURS = 125


class WithCommand(click.Command):
    """A verb that takes another command after `--`, and leaves the words of that command unparsed."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse only the words before the first `--`, and store the others in `ctx.meta["words"]`."""
        own, words = args, []
        if "--" in args:
            cut = args.index("--")
            own, words = args[:cut], args[cut + 1 :]
        ctx.meta["words"] = words
        return super().parse_args(ctx, own)

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        """Add `-- CMD...` to the usage line."""
        return [*super().collect_usage_pieces(ctx), "[-- CMD...]"]


@verb(
    "exec",
    help=f"Run a command inside a running allocation: {DMS} exec web -- ls /. Without a command, start a shell.",
    cls=WithCommand,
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
def execute(
    session: Session,
    deployment: str,
    allocation: str,
    interactive: bool,
    tty: bool | None,
    no_tty: bool,
    user: str,
) -> None:
    """Invoke /dms/node/allocation/exec and run the session. Exit with 125 if dms fails, not the command."""
    words: list[str] = click.get_current_context().meta["words"]
    use_tty = (bool(tty) or (sys.stdin.isatty() and sys.stdout.isatty())) and not no_tty and not session.json
    window = _window()
    payload: dict[str, Any] = {
        "Command": words,
        "TTY": use_tty,
        "Rows": window[0],
        "Columns": window[1],
    }
    if user:
        payload["User"] = user
    if use_tty and os.environ.get("TERM", "") not in ("", "dumb", "unknown"):
        payload["Term"] = os.environ["TERM"]
    try:
        from dmsweb.cli.deployment.terminal import carry

        deployment, names = meant_with_services(session, (deployment, allocation))
        payload |= {"EnsembleID": deployment, "AllocationName": _one_of(session, deployment, names)}
        code = carry(session, session.call(EXEC, payload)["Path"], use_tty)
    except Refusal as refusal:
        document = refusal.problem()
        if session.json:
            session.output.json_line(document)
        session.output.problem(document)
        code = EXIT_OURS
    session.exit(code)


def _one_of(session: Session, deployment: str, names: tuple[str, ...]) -> str:
    """Return the allocation that the names mean. Of a service with copies, that is the first one that runs."""
    if len(names) > 1:
        raise click.UsageError(
            f"name one service, and write -- before the command: {DMS} exec {names[0]} -- {names[1]}"
        )
    return copies_of(session, deployment, names)[0] if names else ""


def _window() -> tuple[int, int]:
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
