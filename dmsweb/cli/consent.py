"""`own-machines` and `accept-site`, and the option that keeps one deployment on this site."""

import click

from dmsweb.cli.common.output import Output
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.client import answers

own_machines_option = click.option(
    "--own-machines", is_flag=True, help="Use only the machines of this site, and none of another owner."
)


@cli_command(
    "own-machines",
    help="With on, keep all your work on the machines of this site; off allows other owners again. Without either, "
    "show whose machines may run your work. What runs elsewhere already keeps running.",
)
@click.argument("choice", type=click.Choice(["on", "off"]), required=False)
@click.option("--team", default="", metavar="ORG/TEAM", help="Choose for a team that you manage.")
def own_machines(session: Session, choice: str | None, team: str) -> None:
    """Invoke /dms/node/deployment/consent/own or /dms/node/deployment/consent/get."""
    if team and not choice:
        raise click.UsageError("--team needs on or off")
    path, request = ("own", {"Only": choice == "on", "Team": team}) if choice else ("get", {})
    response = session.call(f"/dms/node/deployment/consent/{path}", request)
    # The answer lists only the teams that stay.
    freed = (
        f"the work of the team {team} may use the machines of other owners"
        if team and choice == "off"
        else ""
    )
    session.show(response, lambda out: _print_consent(out, response, freed))


@cli_command(
    "accept-site",
    help="Let a site run your work. Its owner can read the files and secrets of that work. Without SITE, list the "
    "sites that you have accepted.",
)
@click.argument("site", required=False)
@click.option("--off", is_flag=True, help="Withdraw your acceptance. Work that runs there keeps running.")
def accept_site(session: Session, site: str | None, off: bool) -> None:
    """Invoke /dms/node/deployment/consent/accept or /dms/node/deployment/consent/get."""
    if off and site is None:
        raise click.UsageError("--off needs a site")
    path, request = ("get", {}) if site is None else ("accept", {"Site": site, "Accept": not off})
    response = session.call(f"/dms/node/deployment/consent/{path}", request)
    done = f"{site} is {'no longer ' if off else ''}accepted" if site else ""
    session.show(response, lambda out: _print_consent(out, response, done))


def _print_consent(out: Output, response: answers.ConsentResponse, done: str) -> None:
    if done:
        out.print_line(done)
    if response["OwnMachinesOnly"]:
        out.print_line("your work stays on the machines of this site")
    else:
        names = ", ".join(site["Name"] for site in response["Accepted"])
        out.print_line(f"accepted sites: {names or 'none'}")
        out.print_line(
            "other sites get your secrets, registry logins and files only if you name them, as with --on"
        )
    for team in response["Teams"]:
        out.print_line(f"the work of the team {team} stays on the machines of this site")
