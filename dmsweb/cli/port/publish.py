"""`publish`: who may open a service in a browser, and its own domain."""

from __future__ import annotations

from datetime import datetime
from typing import Final
from urllib.parse import urlsplit

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.completion import deployment_names
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.port.open import port_meant
from dmsweb.proxy.rules.hosts import LOCAL, service_host

PUBLISH: Final = "/dms/node/deployment/publish"
WHO = {
    "login": "People who may see the deployment can open it, after a login.",
    "link": "Anybody with the link can open it.",
    "everybody": "Everybody can open it.",
}


@verb(
    "publish", help=f"Choose who may open a service in a browser: {DMS} publish notebook --to link --for 3d."
)
@click.argument("deployment", shell_complete=deployment_names)
@click.argument("words", metavar="[ALLOCATION] [PORT]", nargs=-1)
@click.option(
    "--to",
    "access",
    type=click.Choice(list(WHO)),
    help="People with a login who may see the deployment, anybody with a new link, or everybody.",
)
@click.option("--for", "for_s", type=Seconds(60), default="7d", help="How long a new link is valid.")
@click.option(
    "--domain", help="Give it a host name of its own, for which DNS leads to the site; '' removes it."
)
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
    named, port = port_meant(session, deployment, words)
    payload = {"EnsembleID": deployment, "AllocationName": named, "Port": port, "LinkForS": for_s}
    payload |= {"Access": access} if access else {}
    payload |= {"Domain": domain} if domain is not None else {}
    answer = session.call(PUBLISH, payload)
    site = urlsplit(session.client.url)
    host = answer["Domain"] or service_host(site.netloc, answer["WebName"], answer["WebDomain"])
    address = f"{site.scheme}://{host}{answer['Path']}" if host else ""
    if warning := answer.get("Warning"):
        session.output.log(f"warning: {warning}")
    ends_at = answer.get("LinkEndsAt", "")
    if session.json:
        session.output.json_line({"access": answer["Access"], "address": address, "link_ends_at": ends_at})
        return
    session.output.line(WHO[answer["Access"]])
    if address:
        session.output.line(address)
    if ends_at:
        session.output.line(f"The link is valid until {datetime.fromisoformat(ends_at):%Y-%m-%d %H:%M} UTC.")
    if not host or host.partition(":")[0].endswith(f".{LOCAL}"):
        session.output.log(
            "other machines cannot reach it yet: give services names with DMS_APPS_DOMAIN, or this one with --domain"
        )
