"""`inspect`, `wait`, `version` and `help`."""

from __future__ import annotations

import time

import click

from capabilities.rules.version import get_release_version
from deployments.rules.states import TERMINAL
from dmsweb.cli.common.completion import deployments_argument
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.output import EXIT_FAILED, EXIT_TIMED_OUT
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.deployment.show import fetch_full_deployment
from dmsweb.cli.help.text import format_full_help
from dmsweb.client.instances import fetch_instances, format_deployment_state
from dmsweb.client.optional_requests import warn_on_refusal
from dmsweb.client.waiting import watch_deployment


@cli_command("inspect", help="Print everything about deployments, as a JSON list.")
@deployments_argument
def inspect(session: Session, deployments: tuple[str, ...]) -> None:
    """Print for each deployment the document of `show --json`."""
    session.output.print_json([fetch_full_deployment(session, key, standbys=True) for key in deployments])


@cli_command("wait", help="Wait until deployments have ended, and print the exit code of each.")
@deployments_argument
@click.option("--timeout", type=Seconds(0), default=None, help="Seconds to wait for all; then exit code 3.")
def wait(session: Session, deployments: tuple[str, ...], timeout: float | None) -> None:
    """Print the codes to stdout as Docker does, and how each deployment has ended to stderr."""
    started_at, items = time.monotonic(), []
    for document in [session.deployment(key) for key in deployments]:
        deployment = document
        if document["status"] not in TERMINAL:
            left_s = None if timeout is None else started_at + timeout - time.monotonic()
            for deployment in watch_deployment(session, document["id"], left_s):
                if deployment["status"] in TERMINAL:
                    break
        code = (
            _fetch_exit_code(session, deployment["id"], deployment["status"])
            if deployment["status"] in TERMINAL
            else None
        )
        items.append(
            {
                "id": deployment["id"],
                "name": deployment["name"],
                "status": deployment["status"],
                "exit_code": code,
            }
        )
        waited = f" after {timeout:g} s" if code is None else ""
        session.output.log(
            f"{deployment['name']}  {format_deployment_state(deployment)}{waited}  {deployment['reason']}".rstrip()
        )
        if code is not None and not session.json:
            session.output.print_line(str(code))
    session.show({"items": items}, lambda out: None)
    if any(item["exit_code"] is None for item in items):
        session.exit(EXIT_TIMED_OUT)


def _fetch_exit_code(session: Session, key: str, status: str) -> int:
    """Return the first exit code that is not 0, those of failures first. Without one, a failure is 1."""
    rows = sorted(fetch_instances(session, key), key=lambda row: row["status"] != "failed")
    otherwise = EXIT_FAILED if status == "Failed" else 0
    return next((int(row["exit_code"]) for row in rows if row["exit_code"]), otherwise)


@cli_command("version", help="Print the release of this command, and that of each machine of the site.")
def version(session: Session) -> None:
    """Print the releases. A site that does not answer is left out."""
    machines: dict[str, str] = {}
    with warn_on_refusal(session.output, "the releases of the machines are not known"):
        nodes = session.pages("/nodes/")
        machines = {node["name"]: node["release"] for node in nodes if node.get("release")}
    lines = [
        f"dms {get_release_version()}",
        *(f"machine {name}: {release}" for name, release in machines.items()),
    ]
    session.show({"version": get_release_version(), "machines": machines}, "\n".join(lines))


@cli_command("help", help="Explain a command.")
@click.option(
    "--all", "everything", is_flag=True, help="List all commands, and the options that each of them has."
)
@click.argument("words", nargs=-1, metavar="[COMMAND]...")
def help_(session: Session, words: tuple[str, ...], everything: bool) -> None:
    """Print what `VERB --help` prints."""
    ctx = click.get_current_context().find_root()
    for word in words:
        if not isinstance(ctx.command, click.Group):
            raise click.UsageError(f"`{ctx.command_path}` has no command {word!r}", ctx)
        name, command, _ = ctx.command.resolve_command(ctx, [word])
        assert command is not None
        ctx = click.Context(command, parent=ctx, info_name=name)
    text = format_full_help(ctx) if everything and not words else ctx.get_help()
    session.show({"help": text}, text)
