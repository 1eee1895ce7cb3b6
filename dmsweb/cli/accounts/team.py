"""`team`: manages organisations, their teams and members. These verbs need no running site."""

import click

from capabilities.rules.product import DMS
from dmsweb.cli.accounts.user import invoke_local_or_remote
from dmsweb.cli.common.output import Output, build_table
from dmsweb.cli.common.session import Session, cli_command, create_command_group

team = create_command_group("team", help="Manage organisations, their teams and members.")


@cli_command("list", help="List the organisations with their teams and members.", group=team)
def listing(session: Session) -> None:
    response = invoke_local_or_remote(session, "/dms/team/list", {})

    def render(out: Output) -> None:
        rows = []
        for organisation in response["Organisations"]:
            rows.append(
                [organisation["Name"], " ".join(f"{m['Name']}:{m['Level']}" for m in organisation["Members"])]
            )
            rows += [
                [team_entry["Name"], " ".join(f"{m['Name']}:{m['Role']}" for m in team_entry["Members"])]
                for team_entry in organisation["Teams"]
            ]
        out.print_table(build_table(["organisation/team", "members"], rows))
        for organisation in response["Organisations"]:
            for name in organisation.get("Asks", ()):
                out.print_line(
                    f"{name} asks to join {organisation['Name']}: "
                    f"{DMS} people team member {organisation['Name']} {name} member, or --out"
                )
        for other in response.get("Open", ()):
            hint = (
                "you have asked to join it" if other["Asked"] else f"{DMS} people team join {other['Name']}"
            )
            out.print_line(f"{other['Name']} is open: {hint}")

    session.show(response, render)


@cli_command("add", help="Create an organisation (NAME) or a team in it (NAME/TEAM).", group=team)
@click.argument("name")
def add(session: Session, name: str) -> None:
    """Invoke /dms/organisation/new or /dms/team/new."""
    invoke_local_or_remote(
        session, "/dms/team/new" if "/" in name else "/dms/organisation/new", {"Name": name}
    )
    session.show({"name": name}, f"created {name}")


@cli_command("remove", help="Remove a team, or an organisation with its teams; deployments stay.", group=team)
@click.argument("name")
def remove(session: Session, name: str) -> None:
    """Invoke /dms/organisation/remove or /dms/team/remove."""
    invoke_local_or_remote(
        session, "/dms/team/remove" if "/" in name else "/dms/organisation/remove", {"Name": name}
    )
    session.show({"name": name, "removed": True}, f"removed {name}")


@cli_command(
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
        invoke_local_or_remote(session, "/dms/team/member", {"Team": name, "User": user, "Role": place})
    else:
        invoke_local_or_remote(
            session, "/dms/organisation/member", {"Organisation": name, "User": user, "Level": place}
        )
    document = {"name": name, "user": user, "place": place}
    session.show(document, f"{user} {'is ' + place + ' in' if place else 'has left'} {name}")


@cli_command(
    "open", help="Let everybody on the site ask to join the organisation NAME; --close ends that.", group=team
)
@click.argument("name")
@click.option("--close", "closes", is_flag=True, help="Only owners and admins add people.")
def opening(session: Session, name: str, closes: bool) -> None:
    invoke_local_or_remote(session, "/dms/organisation/open", {"Name": name, "Open": not closes})
    session.show(
        {"name": name, "open": not closes},
        f"{name} is {'closed' if closes else 'open: people may ask to join'}",
    )


@cli_command("join", help="Ask to join the open organisation NAME; its owners answer.", group=team)
@click.argument("name")
@click.option("--withdraw", is_flag=True, help="Withdraw the request.")
def join(session: Session, name: str, withdraw: bool) -> None:
    invoke_local_or_remote(session, "/dms/organisation/join", {"Name": name, "Withdraw": withdraw})
    message = f"withdrew the request to join {name}" if withdraw else f"asked to join {name}"
    session.show({"name": name, "asked": not withdraw}, message)
