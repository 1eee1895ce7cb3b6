"""`team`: manages organisations, their teams and members. These verbs need no running site."""

from __future__ import annotations

import click

from capabilities.rules.product import DMS
from dmsweb.cli.accounts.user import ask
from dmsweb.cli.common.output import Output, table
from dmsweb.cli.common.session import Session, verb, verbs

team = verbs("team", help="Manage organisations, their teams and members.")


@verb("list", help="List the organisations with their teams and members.", group=team)
def listing(session: Session) -> None:
    answer = ask(session, "/dms/team/list", {})

    def people(out: Output) -> None:
        rows = []
        for one in answer["Organisations"]:
            rows.append([one["Name"], " ".join(f"{m['Name']}:{m['Level']}" for m in one["Members"])])
            rows += [
                [it["Name"], " ".join(f"{m['Name']}:{m['Role']}" for m in it["Members"])]
                for it in one["Teams"]
            ]
        out.table(table(["organisation/team", "members"], rows))
        for one in answer["Organisations"]:
            for name in one.get("Asks", ()):
                out.line(
                    f"{name} asks to join {one['Name']}: {DMS} team member {one['Name']} {name} member, or --out"
                )
        for other in answer.get("Open", ()):
            asked = "you have asked to join it" if other["Asked"] else f"{DMS} team join {other['Name']}"
            out.line(f"{other['Name']} is open: {asked}")

    session.show(answer, people)


@verb("add", help="Create an organisation (NAME) or a team in it (NAME/TEAM).", group=team)
@click.argument("name")
def add(session: Session, name: str) -> None:
    """Invoke /dms/organisation/new or /dms/team/new."""
    ask(session, "/dms/team/new" if "/" in name else "/dms/organisation/new", {"Name": name})
    session.show({"name": name}, f"created {name}")


@verb("remove", help="Remove a team, or an organisation with its teams; deployments stay.", group=team)
@click.argument("name")
def remove(session: Session, name: str) -> None:
    """Invoke /dms/organisation/remove or /dms/team/remove."""
    ask(session, "/dms/team/remove" if "/" in name else "/dms/organisation/remove", {"Name": name})
    session.show({"name": name, "removed": True}, f"removed {name}")


@verb(
    "member",
    help="Add USER to the team NAME as ROLE, or to the organisation NAME as LEVEL; --out removes them.",
    group=team,
)
@click.argument("name")
@click.argument("user")
@click.argument("place", default="", metavar="[ROLE|LEVEL]")
@click.option("--out", "leaves", is_flag=True, help="Remove USER from NAME.")
def member(session: Session, name: str, user: str, place: str, leaves: bool) -> None:
    """Invoke /dms/organisation/member or /dms/team/member."""
    if leaves == bool(place):
        raise click.UsageError("give either a role or level, or --out")
    if "/" in name:
        ask(session, "/dms/team/member", {"Team": name, "User": user, "Role": place})
    else:
        ask(session, "/dms/organisation/member", {"Organisation": name, "User": user, "Level": place})
    shown = {"name": name, "user": user, "place": place}
    session.show(shown, f"{user} {'is ' + place + ' in' if place else 'has left'} {name}")


@verb(
    "open", help="Let everybody on the site ask to join the organisation NAME; --close ends that.", group=team
)
@click.argument("name")
@click.option("--close", "closes", is_flag=True, help="Only owners and admins add people.")
def opening(session: Session, name: str, closes: bool) -> None:
    ask(session, "/dms/organisation/open", {"Name": name, "Open": not closes})
    session.show(
        {"name": name, "open": not closes},
        f"{name} is {'closed' if closes else 'open: people may ask to join'}",
    )


@verb("join", help="Ask to join the open organisation NAME; its owners answer.", group=team)
@click.argument("name")
@click.option("--withdraw", is_flag=True, help="Withdraw the request.")
def join(session: Session, name: str, withdraw: bool) -> None:
    ask(session, "/dms/organisation/join", {"Name": name, "Withdraw": withdraw})
    told = f"withdrew the request to join {name}" if withdraw else f"asked to join {name}"
    session.show({"name": name, "asked": not withdraw}, told)
