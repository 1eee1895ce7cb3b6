"""`open`: a service in the browser, on the site's own names or, where it has none, below this machine's localhost."""

import asyncio
import sys
import webbrowser
from typing import Final
from urllib.parse import urlsplit

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.formats.answers import NEVER_HTTP
from dmsweb.addresses.rules.hosts import LOCAL, find_service_host
from dmsweb.cli.addresses.forward import OPEN, ForwardTarget, parse_port_pair, serve_port_forward
from dmsweb.cli.common.completion import complete_deployment_names
from dmsweb.cli.common.session import Session, cli_command

INFO: Final = "/dms/node/deployment/info"


@cli_command(
    "open", help="Open a service in the browser. Without PORT: the one that its image or its ensemble names."
)
@click.argument("deployment", shell_complete=complete_deployment_names)
@click.argument("words", metavar="[ALLOCATION] [PORT]", nargs=-1)
@click.option(
    "--browser/--no-browser", default=True, help="Whether to open the page, or only print its address."
)
def open_(session: Session, deployment: str, words: tuple[str, ...], browser: bool) -> None:
    """Print the address of the service and open it. Without a name for it, carry its connections until Ctrl-C."""
    allocation_name, port = resolve_allocation_and_port(session, deployment, words, guess=True)
    payload = {"EnsembleID": deployment, "AllocationName": allocation_name, "Port": port, "Web": True}
    response = session.call(OPEN, payload)
    site = urlsplit(session.client.url)
    host = find_service_host(site.netloc, response["WebName"], response["WebDomain"])
    if host is not None:
        _print_and_open_url(session, f"{site.scheme}://{host}/", browser=browser)
        return
    target = ForwardTarget(session, deployment, response["AllocationName"], port)

    def on_listening(local_port: int) -> None:
        _print_and_open_url(
            session,
            f"http://{response['WebName']}.{LOCAL}:{local_port}/",
            browser=browser,
            until="; Ctrl-C ends this",
        )

    asyncio.run(serve_port_forward(target, None, on_listening=on_listening))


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


def _print_and_open_url(session: Session, address: str, *, browser: bool, until: str = "") -> None:
    if session.json:
        session.output.print_json_line({"address": address})
    else:
        session.output.print_line(f"{address}{until}")
    if not (browser and sys.stderr.isatty() and webbrowser.open(address)) and not (session.json or until):
        session.output.log(
            f"open it in a browser, with your login; for curl: {DMS} deployments service-token new NAME"
        )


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
