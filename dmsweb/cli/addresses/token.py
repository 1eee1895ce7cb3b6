"""`service-token`: creates, lists and revokes the tokens with which programs reach a private service."""

import click

from capabilities.rules.product import DMS
from deployments.addresses.rules import TOKEN_KEY_LENGTH
from dmsweb.cli.addresses.open import resolve_allocation_and_port
from dmsweb.cli.common.behavior_commands import Cells, call_and_print_table
from dmsweb.cli.common.completion import complete_deployment_names
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.output import Output, format_timestamp
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.client import answers

service_token = create_command_group(
    "service-token", help="Create, list or revoke tokens with which programs reach a service."
)


@cli_command(
    "new",
    help=f"Print a new token for one port: {DMS} deployments service-token new llm --for 30d.",
    group=service_token,
)
@click.argument("deployment", shell_complete=complete_deployment_names)
@click.argument("words", metavar="[ALLOCATION] [PORT]", nargs=-1)
@click.option("--name", default="", help="A note that says who uses the token.")
@click.option(
    "--for", "for_s", type=Seconds(60), help="How long it is valid; default: as long as a new API token."
)
def new(session: Session, deployment: str, words: tuple[str, ...], name: str, for_s: float | None) -> None:
    """Print only the token to stdout, so that a script can take it."""
    allocation_name, port = resolve_allocation_and_port(session, deployment, words)
    payload = {"EnsembleID": deployment, "AllocationName": allocation_name, "Port": port, "Name": name}
    response = session.call(
        "/dms/node/deployment/open/token/new", payload | ({"ForS": for_s} if for_s else {})
    )

    def render(out: Output) -> None:
        out.print_line(response["Token"])
        until = format_timestamp(response["ExpiresAt"])
        out.log(f"It opens port {port} of {response['Service']} until {until} UTC, and is not shown again:")
        out.log(f"  curl -H '{response['Header']}: TOKEN' {session.client.web_url.rstrip('/') or 'SITE'}/")
        out.log("It also works as an API key, in Authorization: Bearer.")
        if not session.client.web_url:
            out.log(
                f"Ask the site's owner for its address. This computer needs neither: {DMS} open {deployment}"
            )

    session.show(response, render)


@cli_command("list", help="List the tokens of a deployment.", group=service_token)
@click.argument("deployment", shell_complete=complete_deployment_names)
@call_and_print_table("/dms/node/deployment/open/token/list", "Tokens", EnsembleID="deployment")
def list_(token: answers.ServiceTokenEntry) -> Cells:
    return {
        "key": token["Key"],
        "name": token["Name"],
        "service": token["Service"],
        "port": str(token["Port"]),
        "by": token["CreatedBy"],
        "until": format_timestamp(token["ExpiresAt"]),
    }


@cli_command("revoke", help="Revoke a token and close its connections.", group=service_token)
@click.argument("deployment", shell_complete=complete_deployment_names)
@click.argument("key")
def revoke(session: Session, deployment: str, key: str) -> None:
    """Send only the beginning of a whole token, because the audit log keeps the request."""
    key = key[:TOKEN_KEY_LENGTH]
    response = session.call("/dms/node/deployment/open/token/revoke", {"EnsembleID": deployment, "Key": key})
    session.show(response, f"{key} is revoked")
