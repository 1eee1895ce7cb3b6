"""`roles`: manages roles, which are named sets of capabilities. These verbs need no running site."""

import click

from dmsweb.cli.accounts.user import invoke_local_or_remote
from dmsweb.cli.common.output import build_table
from dmsweb.cli.common.session import Session, cli_command, create_command_group

role = create_command_group("roles", help="Manage roles: named sets of capabilities for accounts.")


@cli_command("list", help="List the roles with their capabilities.", group=role)
def listing(session: Session) -> None:
    response = invoke_local_or_remote(session, "/dms/role/list", {})
    rows = [
        [item["Name"], str(item["Holders"]), " ".join(item["Capabilities"])] for item in response["Roles"]
    ]
    session.show(
        response, lambda out: out.print_table(build_table(["role", "accounts", "capabilities"], rows))
    )


@cli_command(
    "add",
    help="Create a role with the capabilities PATH..., or change an existing role and the rights of its accounts.",
    group=role,
)
@click.argument("name")
@click.argument("paths", nargs=-1, required=True, metavar="PATH...")
@click.option("--title", help="A sentence that says what the role is for; default: the one that it has.")
def add(session: Session, name: str, paths: tuple[str, ...], title: str | None) -> None:
    titled = {} if title is None else {"Title": title}
    response = invoke_local_or_remote(
        session, "/dms/role/set", {"Name": name, "Capabilities": list(paths), **titled}
    )
    session.show(response, f"the role {name} has the capabilities {' '.join(response['Capabilities'])}")


@cli_command("remove", help="Remove a role that no account has.", group=role)
@click.argument("name")
def remove(session: Session, name: str) -> None:
    invoke_local_or_remote(session, "/dms/role/remove", {"Name": name})
    session.show({"name": name, "removed": True}, f"removed the role {name}")
