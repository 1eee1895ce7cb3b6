"""`registry`: logins for private images, kept as secrets. Deployments use them without naming them."""

import sys

import click

from capabilities.rules.product import DMS
from deployments.secrets.rules.registries import HUB, format_login_secret_name, parse_login_registry
from dmsweb.cli.common.output import build_table
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.cli.secrets import build_secret_cells, team_option

registry = create_command_group(
    "registry", help="Log in at image registries, so that your deployments can use private images."
)


@cli_command("login", help=f"Keep a login for a registry; without HOST for {HUB}.", group=registry)
@click.argument("host", default=HUB)
@click.option(
    "--username",
    "-u",
    default="",
    metavar="NAME",
    help="Your user name at the registry; default: you are asked.",
)
@click.option("--password-stdin", is_flag=True, help="Read the password from standard input.")
@team_option
def login(session: Session, host: str, username: str, password_stdin: bool, team: str) -> None:
    """Store the login as a secret."""
    name = format_login_secret_name(host)
    if password_stdin and not username:
        raise click.UsageError("--password-stdin needs --username")
    username = username or click.prompt("Username", err=True)
    if ":" in username:
        raise click.UsageError("a username has no colon")
    if password_stdin or not sys.stdin.isatty():
        password = sys.stdin.readline().rstrip("\r\n")
    else:
        password = click.prompt("Password", hide_input=True, err=True)
    if not password:
        raise click.UsageError("the password is empty")
    payload = {"Name": name, "Secret": f"{username}:{password}"} | ({"Team": team} if team else {})
    response = session.call("/dms/node/deployment/secret/set", payload)
    text = f"deployments of {team or 'yours'} use this login for images of {parse_login_registry(name)}"
    session.show(response, text)


@cli_command(
    "logout", help="Forget a login; refused while a deployment, schedule or array uses it.", group=registry
)
@click.argument("host", default=HUB)
@click.option(
    "--force", is_flag=True, help="Forget it even if it is in use. Workloads that use it cannot start again."
)
@team_option
def logout(session: Session, host: str, force: bool, team: str) -> None:
    """Delete the secret."""
    payload = (
        {"Name": format_login_secret_name(host)}
        | ({"Team": team} if team else {})
        | ({"Force": True} if force else {})
    )
    response = session.call("/dms/node/deployment/secret/delete", payload)
    session.show(response, f"the login for {parse_login_registry(format_login_secret_name(host))} is deleted")


@cli_command("list", help="List the registries for which you and your teams have logins.", group=registry)
def listing(session: Session) -> None:
    """Show the secrets that are logins."""
    response = session.whole("/dms/node/deployment/secret/list", "Secrets")
    login_secrets = [
        (host, item) for item in response["Secrets"] if (host := parse_login_registry(item["Name"]))
    ]
    rows = [[host, *build_secret_cells(item).values()] for host, item in login_secrets]
    logins_table = build_table(["registry", "owner", "changed", "used by"], rows)
    empty = f"no logins; {DMS} secrets registry login HOST keeps one"
    logins = [{**item, "Registry": host} for host, item in login_secrets]
    session.show({"Logins": logins}, lambda out: out.print_table(logins_table, empty))
