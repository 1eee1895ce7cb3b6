"""`publish`: who may open a service in a browser, and its own domain."""

from datetime import datetime
from typing import Final
from urllib.parse import urlsplit

import click

from capabilities.rules.product import DMS
from dmsweb.addresses.rules.hosts import LOCAL, find_service_host
from dmsweb.cli.addresses.open import resolve_allocation_and_port
from dmsweb.cli.common.completion import complete_deployment_names
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.session import Session, cli_command

PUBLISH: Final = "/dms/node/deployment/publish"
ACCESS_DESCRIPTIONS = {
    "login": "People who may use the deployment can open it, after a login.",
    "link": "Anybody with the link can open it.",
    "everybody": "Everybody can open it.",
}


@cli_command(
    "publish",
    help=f"Choose who may open a service in a browser: {DMS} deployments publish notebook --to link --for 3d.",
)
@click.argument("deployment", shell_complete=complete_deployment_names)
@click.argument("words", metavar="[ALLOCATION] [PORT]", nargs=-1)
@click.option(
    "--to",
    "access",
    type=click.Choice(list(ACCESS_DESCRIPTIONS)),
    help="People with a login who may use the deployment, anybody with a new link, or everybody.",
)
@click.option("--for", "for_s", type=Seconds(60), default="7d", help="How long a new link is valid.")
@click.option("--domain", help="Give it a custom domain, whose DNS record points to the site; '' removes it.")
def publish(
    session: Session,
    deployment: str,
    words: tuple[str, ...],
    access: str | None,
    for_s: float,
    domain: str | None,
) -> None:
    """Change what the options name, and print the address."""
    if access is None and domain is None:
        raise click.UsageError("give --to login, link or everybody, or --domain")
    allocation_name, port = resolve_allocation_and_port(session, deployment, words)
    payload = {"EnsembleID": deployment, "AllocationName": allocation_name, "Port": port, "LinkForS": for_s}
    payload |= {"Access": access} if access else {}
    payload |= {"Domain": domain} if domain is not None else {}
    response = session.call(PUBLISH, payload)
    site, host = urlsplit(session.client.web_url), None
    if site.netloc:
        host = response["Domain"] or find_service_host(
            site.netloc, response["WebName"], response["WebDomain"]
        )
    address = f"{site.scheme}://{host}{response['Path']}" if host else ""
    if warning := response.get("Warning"):
        session.output.log(f"warning: {warning}")
    ends_at = response.get("LinkEndsAt", "")
    if session.json:
        session.output.print_json_line(
            {"access": response["Access"], "address": address, "link_ends_at": ends_at}
        )
        return
    session.output.print_line(ACCESS_DESCRIPTIONS[response["Access"]])
    if address:
        session.output.print_line(address)
    if ends_at:
        session.output.print_line(
            f"The link is valid until {datetime.fromisoformat(ends_at):%Y-%m-%d %H:%M} UTC."
        )
    if not site.netloc:
        session.output.log(
            f"this computer knows no web address of the site, so ask its owner for one; {DMS} open {deployment} "
            "opens the service here"
        )
        if response["Path"] != "/":
            session.output.print_line(f"The link's path is {response['Path']}")
    elif not host or host.partition(":")[0].endswith(f".{LOCAL}"):
        session.output.log(
            "other machines cannot reach it yet: give services names with DMS_APPS_DOMAIN, or this one with --domain"
        )
