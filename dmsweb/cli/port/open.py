"""`open`: a service in the browser, on the site's own names or, where it has none, below this machine's localhost."""

from __future__ import annotations

import asyncio
import sys
import webbrowser
from typing import Final
from urllib.parse import urlsplit

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.spec.formats.answers import NEVER_HTTP
from dmsweb.cli.common.completion import deployment_names
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.port.forward import OPEN, Target, ports, serve
from dmsweb.proxy.rules.hosts import LOCAL, service_host

INFO: Final = "/dms/node/deployment/info"


@verb(
    "open", help="Open a service in the browser. Without PORT: the one that its image or its ensemble names."
)
@click.argument("deployment", shell_complete=deployment_names)
@click.argument("words", metavar="[ALLOCATION] [PORT]", nargs=-1)
@click.option(
    "--browser/--no-browser", default=True, help="Whether to open the page, or only print its address."
)
def open_(session: Session, deployment: str, words: tuple[str, ...], browser: bool) -> None:
    """Print the address of the service and open it. Without a name for it, carry its connections until Ctrl-C."""
    named, port = port_meant(session, deployment, words, guess=True)
    payload = {"EnsembleID": deployment, "AllocationName": named, "Port": port, "Web": True}
    answer = session.call(OPEN, payload)
    site = urlsplit(session.client.url)
    host = service_host(site.netloc, answer["WebName"], answer["WebDomain"])
    if host is not None:
        _show(session, f"{site.scheme}://{host}/", browser=browser)
        return
    target = Target(session, deployment, answer["AllocationName"], port)

    def said(at: int) -> None:
        _show(
            session, f"http://{answer['WebName']}.{LOCAL}:{at}/", browser=browser, until="; Ctrl-C ends this"
        )

    asyncio.run(serve(target, None, said=said))


def port_meant(
    session: Session, deployment: str, words: tuple[str, ...], *, guess: bool = False
) -> tuple[str, int]:
    """Return the allocation and the port that the words of a command mean; an empty text is the only allocation.

    A command that lets others in must not `guess` among services: the only one with a port may be a database's console.
    """
    if len(words) > 2:
        raise click.UsageError("give DEPLOYMENT, maybe ALLOCATION, and maybe PORT")
    named = words[0] if words and not words[0].isdecimal() else ""
    if words and words[-1] != named:
        return named, ports(words[-1])[1]
    service, port = _web_port(session, deployment, named, guess=guess)
    return named or service, port


def _show(session: Session, address: str, *, browser: bool, until: str = "") -> None:
    if session.json:
        session.output.json_line({"address": address})
    else:
        session.output.line(f"{address}{until}")
    if not (browser and sys.stderr.isatty() and webbrowser.open(address)) and not (session.json or until):
        session.output.log(f"open it in a browser, with your login; for curl: {DMS} service-token new NAME")


def _web_port(session: Session, deployment: str, allocation: str, *, guess: bool) -> tuple[str, int]:
    """Return the only service and port that may speak HTTP. Raises Refusal if there are several or none."""
    rows = session.call(INFO, {"ID": deployment})["Allocations"]
    services = [(row.get("service") or row["name"].partition(".")[2], row) for row in rows]
    chosen = [
        (service, row)
        for service, row in services
        if not allocation or allocation.rpartition(".")[2] in (service, row["name"].partition(".")[2])
    ]
    found = list(dict.fromkeys((service, port) for service, row in chosen for port in row["exposed"]))
    found = [(service, port) for service, port in found if port not in NEVER_HTTP] or found
    if len(found) == 1 and (guess or len(dict(chosen)) == 1):
        return found[0]
    if not found:
        raise Refusal(
            "no_port", f"neither the image nor the ensemble of {deployment} names a port", hint="give PORT"
        )
    listed = ", ".join(f"{name} {port}" for name, port in found[:10])
    raise Refusal(
        "which_port",
        f"{deployment} has several {'ports' if found[1:] else 'services'}",
        hint=f"give ALLOCATION and PORT, one of: {listed}",
    )
