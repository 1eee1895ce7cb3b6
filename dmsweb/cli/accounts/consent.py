"""`own-machines` and `accept-site`, and the option that keeps one deployment on this site."""

from __future__ import annotations

import click

from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Output
from dmsweb.cli.common.session import Session, verb

own_machines_option = click.option(
    "--own-machines", is_flag=True, help="Use only the machines of this site, and none of another owner."
)


def machines(*, own: bool) -> dict[str, str]:
    """Return the member of a request for `--own-machines`. Sites of earlier releases refuse it, and so run nothing."""
    return {"Machines": "own"} if own else {}


@verb(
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
    path, asked = ("own", {"Only": choice == "on", "Team": team}) if choice else ("get", {})
    answer = session.call(f"/dms/node/deployment/consent/{path}", asked)
    # The answer lists only the teams that stay.
    freed = (
        f"the work of the team {team} may use the machines of other owners"
        if team and choice == "off"
        else ""
    )
    session.show(answer, lambda out: _tell(out, answer, freed))


@verb(
    "accept-site",
    help="Let a site run the work that you start from pages. Its owner can read the files and secrets of that work.",
)
@click.argument("site")
@click.option("--off", is_flag=True, help="Take it back. What runs there keeps running.")
def accept_site(session: Session, site: str, off: bool) -> None:
    answer = session.call("/dms/node/deployment/consent/accept", {"Site": site, "Accept": not off})
    done = f"{site} is {'no longer ' if off else ''}accepted"
    session.show(answer, lambda out: _tell(out, answer, done))


def _tell(out: Output, answer: answers.ConsentResponse, done: str) -> None:
    if done:
        out.line(done)
    if answer["OwnMachinesOnly"]:
        out.line("your work stays on the machines of this site")
    else:
        names = ", ".join(one["Name"] for one in answer["Accepted"])
        out.line("your commands and programs may use the machines of other owners")
        out.line(f"pages ask you first, except for {names}" if names else "pages ask you first")
    for team in answer["Teams"]:
        out.line(f"the work of the team {team} stays on the machines of this site")
