"""`open`: a service or the dashboard in the browser, on the site's own names or below this machine's localhost."""

import asyncio
import hashlib
import sys
import webbrowser
from typing import Final
from urllib.parse import quote, urlsplit

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.formats.answers import NEVER_HTTP
from dmsweb.addresses.rules.hosts import LABEL, LOCAL, find_service_host
from dmsweb.cli.addresses.forward import OPEN, ForwardTarget, parse_port_pair, serve_port_forward
from dmsweb.cli.common.completion import complete_deployment_names
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.client.session import find_joined_site
lazy from dmsweb.client.agent.control import request_dashboard_link

INFO: Final = "/dms/node/deployment/info"
LOGIN: Final = "/dms/me/login"


@cli_command(
    "open",
    help="Open a service in the browser, or without a name the dashboard. "
    "Without PORT: the one that its image or its ensemble names.",
)
@click.argument("deployment", default="", shell_complete=complete_deployment_names)
@click.argument("words", metavar="[ALLOCATION] [PORT]", nargs=-1)
@click.option(
    "--browser/--no-browser", default=True, help="Whether to open the page, or only print its address."
)
def open_(session: Session, deployment: str, words: tuple[str, ...], browser: bool) -> None:
    """Print the address of the service and open it. Without a name for it, carry its connections until Ctrl-C."""
    if not deployment:
        _open_dashboard(session, browser=browser)
        return
    allocation_name, port = resolve_allocation_and_port(session, deployment, words, guess=True)
    payload = {"EnsembleID": deployment, "AllocationName": allocation_name, "Port": port, "Web": True}
    response = session.call(OPEN, payload)
    name, domain = response["WebName"], response["WebDomain"]
    if not all(map(LABEL.fullmatch, [name, *(domain.lower().split(".") if domain else ())])):
        raise Refusal("unexpected_response", f"the site has sent no valid host name for {deployment}")
    site = urlsplit(session.client.web_url)
    if site.netloc and (host := find_service_host(site.netloc, name, domain)):
        if not _print_and_open_url(session, f"{site.scheme}://{host}/", browser=browser):
            session.output.log(
                f"open it in a browser, with your login; for curl: {DMS} deployments service-token new NAME"
            )
        return
    local_port = None
    if joined := find_joined_site(session):
        # A lender must get neither the cookies of another local name, nor the port that a local program expects.
        name, local_port = f"{name}.{hashlib.sha256(joined.name.encode()).hexdigest()[:8]}", 0

    def on_listening(bound_port: int) -> None:
        address = f"http://{name}.{LOCAL}:{bound_port}/"
        _print_and_open_url(session, address, browser=browser, until="; Ctrl-C ends this")

    target = ForwardTarget(session, deployment, response["AllocationName"], port)
    asyncio.run(serve_port_forward(target, local_port, on_listening=on_listening))


def _open_dashboard(session: Session, *, browser: bool) -> None:
    """A joined site knows no password of the person, so its address logs them in."""
    client = session.client
    if (joined := find_joined_site(session)) is None:
        _print_and_open_url(session, f"{client.web_url}/", browser=browser)
        return
    login_path = session.call(LOGIN)["Path"]
    if client.web_url:
        address = f"{client.web_url}/{quote(login_path.removeprefix('/'))}"
    else:
        address = request_dashboard_link(session.home, joined.name, login_path)
    if not _print_and_open_url(session, address, browser=browser):
        session.output.log(f"open it in a browser to see the dashboard of {joined.name}; the link works once")


def resolve_allocation_and_port(
    session: Session, deployment: str, words: tuple[str, ...], *, guess: bool = False
) -> tuple[str, int]:
    """Return the allocation and the port that the words of a command mean; an empty text is the only allocation.

    A command that lets others in must not `guess` among services: the only one with a port may be a database's console.
    """
    if len(words) > 2:
        raise click.UsageError("give DEPLOYMENT, maybe ALLOCATION, and maybe PORT")
    allocation_name = words[0] if words and not words[0].isdecimal() else ""
    if words and words[-1] != allocation_name:
        return allocation_name, parse_port_pair(words[-1])[1]
    service, port = _select_web_port(session, deployment, allocation_name, guess=guess)
    return allocation_name or service, port


def _print_and_open_url(session: Session, address: str, *, browser: bool, until: str = "") -> bool:
    """Return False if a person has to open the address."""
    if session.json:
        session.output.print_json_line({"address": address})
    else:
        session.output.print_line(f"{address}{until}")
    return (browser and sys.stderr.isatty() and webbrowser.open(address)) or session.json


def _select_web_port(session: Session, deployment: str, allocation: str, *, guess: bool) -> tuple[str, int]:
    """Return the only service and port that may speak HTTP. Raises Refusal if there are several or none."""
    rows = session.call(INFO, {"ID": deployment})["Allocations"]
    services = [(row.get("service") or row["name"].partition(".")[2], row) for row in rows]
    chosen = [
        (service, row)
        for service, row in services
        if not allocation or allocation.rpartition(".")[2] in (service, row["name"].partition(".")[2])
    ]
    candidates = list(dict.fromkeys((service, port) for service, row in chosen for port in row["exposed"]))
    candidates = [(service, port) for service, port in candidates if port not in NEVER_HTTP] or candidates
    if len(candidates) == 1 and (guess or len(dict(chosen)) == 1):
        return candidates[0]
    if not candidates:
        raise Refusal(
            "no_port", f"neither the image nor the file of {deployment} names a port", hint="give PORT"
        )
    choices = ", ".join(f"{name} {port}" for name, port in candidates[:10])
    raise Refusal(
        "which_port",
        f"{deployment} has several {'ports' if candidates[1:] else 'services'}",
        hint=f"give ALLOCATION and PORT, one of: {choices}",
    )
