"""`service-token`: creates, lists and revokes the tokens with which programs reach a private service."""

from __future__ import annotations

import click

from capabilities.rules.product import DMS
from deployments.access.open.rules import TOKEN_KEY_LENGTH
from dmsweb.cli.common import answers
from dmsweb.cli.common.completion import deployment_names
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.output import Output, moment
from dmsweb.cli.common.session import Session, verb, verbs
from dmsweb.cli.common.simple import Cells, lists
from dmsweb.cli.port.open import port_meant

service_token = verbs(
    "service-token", help="Create, list or revoke tokens with which programs reach a service."
)


@verb(
    "new", help=f"Print a new token for one port: {DMS} service-token new llm --for 30d.", group=service_token
)
@click.argument("deployment", shell_complete=deployment_names)
@click.argument("words", metavar="[ALLOCATION] [PORT]", nargs=-1)
@click.option("--name", default="", help="A note that says who uses the token.")
@click.option(
    "--for", "for_s", type=Seconds(60), help="How long it is valid; default: as long as a new API token."
)
def new(session: Session, deployment: str, words: tuple[str, ...], name: str, for_s: float | None) -> None:
    """Print only the token to stdout, so that a script can take it."""
    named, port = port_meant(session, deployment, words)
    payload = {"EnsembleID": deployment, "AllocationName": named, "Port": port, "Name": name}
    answer = session.call("/dms/node/deployment/open/token/new", payload | ({"ForS": for_s} if for_s else {}))

    def people(out: Output) -> None:
        out.line(answer["Token"])
        until = moment(answer["ExpiresAt"])
        out.log(f"It opens port {port} of {answer['Service']} until {until} UTC, and is not shown again:")
        out.log(f"  curl -H '{answer['Header']}: TOKEN' {session.client.url.rstrip('/')}/")
        out.log("It also works as an API key, in Authorization: Bearer.")

    session.show(answer, people)


@verb("list", help="List the tokens of a deployment.", group=service_token)
@click.argument("deployment", shell_complete=deployment_names)
@lists("/dms/node/deployment/open/token/list", "Tokens", EnsembleID="deployment")
def list_(one: answers.ServiceTokenEntry) -> Cells:
    return {
        "key": one["Key"],
        "name": one["Name"],
        "service": one["Service"],
        "port": str(one["Port"]),
        "by": one["CreatedBy"],
        "until": moment(one["ExpiresAt"]),
    }


@verb("revoke", help="Revoke a token and close its connections.", group=service_token)
@click.argument("deployment", shell_complete=deployment_names)
@click.argument("key")
def revoke(session: Session, deployment: str, key: str) -> None:
    """Send only the beginning of a whole token, because the audit log keeps the request."""
    key = key[:TOKEN_KEY_LENGTH]
    answer = session.call("/dms/node/deployment/open/token/revoke", {"EnsembleID": deployment, "Key": key})
    session.show(answer, f"{key} is revoked")
