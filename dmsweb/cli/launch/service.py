"""`install`, `upgrade`, `uninstall` and `autostart`: the site, or a further machine of it, under systemd."""

from collections.abc import Callable
from typing import IO

import click

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DEFAULT_PORT, DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.impact import confirm_data_loss, confirm_warnings, show_warnings
from dmsweb.cli.common.output import Output
from dmsweb.cli.common.session import Session, cli_command, make_yes_option
lazy from dmsweb.launch.affected_work import DATA_ONLY, PURGE
lazy from dmsweb.launch.service.autostart import disable_autostart, enable_autostart


@cli_command(
    "install",
    help="Install the site as a service of this machine, which starts with it; or with --join LINK make this "
    "machine a node of a site on another machine. Needs root and systemd.",
    local_only=True,
)
@click.option(
    "--address",
    default="",
    metavar="IP",
    help="Address of this machine at which others reach the site. Further machines can then join it; the site uses "
    "PostgreSQL for that, which is installed if missing.",
)
@click.option(
    "--database",
    type=click.File(),
    metavar="FILE",
    help="With --address: a file with the URL of a PostgreSQL to use, in place of one on this machine.",
)
@click.option(
    "--port",
    type=click.IntRange(1, 65535),
    help=f"Port of the site; default: the installed one, or {DEFAULT_PORT}.",
)
@click.option(
    "--join",
    "link",
    default="",
    metavar="LINK",
    help=f"Link that {DMS} machines invite --worker prints at the site.",
)
@click.option(
    "--node", default="", metavar="NAME", help="With --join: name of the node; default: the host name."
)
def install(
    session: Session, address: str, database: IO[str] | None, port: int | None, link: str, node: str
) -> None:
    """Install the service, wait until it is ready, and show how to go on."""
    from dmsweb.launch.service.installation import InstallOptions, install

    if link and address:
        raise click.UsageError(
            "--join makes this machine a node of a site elsewhere, and --address is for a new site"
        )
    if database and not address:
        raise click.UsageError("--database needs --address")
    options = InstallOptions(address, port, link, node, database.read().strip() if database else "")
    report = _run_install_step(lambda: install(options, session.output.log))

    def render(out: Output) -> None:
        if link:
            out.print_line(f"ready: this machine is the node {report['node']} of the site")
            out.print_line(
                f"to offer a part of it, run sudo dms machines onboard --node {report['node']} .. "
                "at the site's host node"
            )
        else:
            out.print_line(f"ready: {report['url']}")
            minutes = NUMBERS.login_link_lifetime_s / 60
            out.print_line(f"log in as admin, once within {minutes:g} minutes: {report['login']}")
            out.print_line("later: sudo dms people login-link")
            if address:
                out.print_line(
                    "the next machine: sudo dms machines invite --worker prints the command for it"
                )
        if "lacks" in report:
            out.print_line(report["lacks"])

    session.show(report, render)


@cli_command(
    "upgrade",
    help="Bring the installed service to the release of this command, with its data; its other machines follow. "
    "If the new release does not start, the old one continues. Needs root.",
    local_only=True,
)
def upgrade(session: Session) -> None:
    """Replace the release of the service, and wait until it is ready."""
    from dmsweb.launch.service.installation import upgrade

    report = _run_install_step(lambda: upgrade(session.output.log))
    session.show(report, f"the service runs release {report['release']} (before: {report['before']})")


@cli_command(
    "uninstall",
    help="Remove the service. Its data stays in /var/lib/dms unless --purge is given.",
    local_only=True,
)
@click.option("--purge", is_flag=True, help="Delete the data, the workloads, the database and the user, too.")
@make_yes_option("Do not ask before data is deleted.")
def uninstall(session: Session, purge: bool) -> None:
    """Remove the service."""
    from dmsweb.launch.service.installation import preview_uninstall, uninstall

    if purge:
        show_warnings(session, preview_uninstall(PURGE))
        confirm_data_loss(session, "the site would be deleted with its keys, deployments and volumes")
    elif warnings := preview_uninstall():
        confirm_warnings(session, warnings, deletes=bool(preview_uninstall(DATA_ONLY)))
    report = _run_install_step(lambda: uninstall(session.output.log, purge=purge))
    session.show(report, "removed" if purge else f"removed; the data is in {report['home']}")


@cli_command(
    "autostart",
    help="Start your site at every boot, with its home, its pool and its work. Run it without sudo; it asks for "
    "your password. Needs systemd.",
    local_only=True,
)
@click.option("--off", is_flag=True, help="No longer start the site at boot.")
def autostart(session: Session, off: bool) -> None:
    """Write or remove the systemd unit of this home."""
    home = session.home
    if off:
        _run_install_step(lambda: disable_autostart(home))
        message = f"the site in {home.root} does not start at boot"
    else:
        _run_install_step(lambda: enable_autostart(home))
        message = f"the site in {home.root} starts at every boot; {DMS} site autostart --off undoes that"
    session.show({"autostart": not off, "unit": home.autostart_unit.name}, message)


def _run_install_step[Result](work: Callable[[], Result]) -> Result:
    try:
        return work()
    except OSError as error:
        raise Refusal("cannot_install", str(error), status=500) from None
