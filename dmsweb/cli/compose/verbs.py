"""`inspect`, `version` and `help`."""

import click

from capabilities.rules.version import get_release_version
from dmsweb.cli.common.completion import deployments_argument
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.deployments.show import fetch_full_deployment
from dmsweb.cli.help.text import format_full_help
from dmsweb.client.session import warn_on_refusal


@cli_command("inspect", help="Print everything about deployments, as a JSON list.")
@deployments_argument
def inspect(session: Session, deployments: tuple[str, ...]) -> None:
    """Print for each deployment the document of `show --json`."""
    session.output.print_json(
        [fetch_full_deployment(session.copy_for_selection(), key, standbys=True) for key in deployments]
    )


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
