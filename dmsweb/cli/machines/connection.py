"""`machines connection`, and the question of consent that `invite` and `join` ask once."""

import os
import textwrap
from collections.abc import Sequence

import click

from capabilities.rules.product import CLIENT_ONLY, DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.impact import is_at_terminal
from dmsweb.cli.common.output import Output, build_table
from dmsweb.cli.common.session import Session, cli_command, use_saved_login
from dmsweb.client import answers
from dmsweb.client.saved_login import list_joined_sites
from dmsweb.client.session import suppress_missing_or_forbidden
from node.peers.rules import consent
lazy from dmsweb.client.agent.control import stop_agent
lazy from dmsweb.client.agent.settings import (
    load_connection_settings,
    load_stored_settings,
    save_connection_settings,
)
lazy from node.peers.rules.endpoint import ConnectionMode, EndpointSettings, parse_relay_urls

TEXT_WIDTH = 100

connect_option = click.option(
    "--connect",
    "connect_mode",
    type=click.Choice(["anywhere", "direct"]),
    help="Connect through home routers: from anywhere, with the public relays of a third party, "
    "or only directly. Both may ask the router to forward one UDP port. Default: ask once, on a terminal.",
)


@cli_command(
    "connection",
    help="Show or change how this site or laptop connects through home routers.",
    chooses_site=True,
)
@click.argument("mode", type=click.Choice(list(consent.MODE_TITLES)), required=False)
@click.option(
    "--relays",
    metavar="URLS",
    help='Your own relays, separated by commas, in place of the public ones; "" removes them.',
)
def connection(session: Session, mode: str | None, relays: str | None) -> None:
    """Store the mode or the relays. Without either, show the state and the open connections."""
    session.ignore_joined_default()
    if session.is_laptop and (CLIENT_ONLY or list_joined_sites(session.home)):
        _configure_computer(session, mode, relays)
        return
    # The agent still serves `--url FRIEND`. It comes first, so that `off` holds even if the site is down.
    is_default_site = session.url in ("", os.environ.get("DMS_URL"))
    if is_default_site and (list_joined_sites(session.home) or load_stored_settings(session.home).mode):
        _store_computer_settings(session, mode)
        session.output.log(f"mode for joined sites: {load_stored_settings(session.home).mode or 'off'}")
    use_saved_login(session)
    if mode is None and relays is None:
        status = session.call("/dms/site/connection/get")
        session.show(status, lambda out: _print_status(out, status))
        return
    relay_urls = None if relays is None else relays.replace(",", " ").split()
    changed = session.call("/dms/site/connection/set", {"Mode": mode, "RelayURLs": relay_urls})
    session.show(changed, lambda out: _print_mode(out, changed))


def _configure_computer(session: Session, mode: str | None, relays: str | None) -> None:
    if mode is not None or relays is not None:
        _store_computer_settings(session, mode, relays)
    settings = load_connection_settings(session.home)
    description = _wrap(consent.describe_mode(settings.mode, settings.relay_urls), indent="  ")
    document = {"Mode": settings.mode, "RelayURLs": settings.relay_urls}
    session.show(
        document, f"mode: {settings.mode or 'off, because nobody has chosen one yet'}\n{description}"
    )


def _store_computer_settings(session: Session, mode: str | None, relays: str | None = None) -> None:
    present = load_stored_settings(session.home)
    wanted = EndpointSettings(
        present.mode if mode is None else ConnectionMode(mode),
        present.relay_urls if relays is None else parse_relay_urls(relays),
    )
    if wanted != present:
        save_connection_settings(session.home, wanted)
        stop_agent(session.home)


def _print_mode(out: Output, status: answers.ConnectionResponse) -> None:
    mode = status["Mode"]
    out.print_line(f"mode: {mode or 'off, because nobody has chosen one yet'}")
    out.print_line(_wrap(consent.describe_mode(mode, status["RelayURLs"]), indent="  "))
    if mode in ("", "off"):
        out.print_line(f"  `{DMS} machines connection anywhere` lets sites in other homes connect.")
    else:
        out.print_line("  The site may ask your router to forward one UDP port.")


def _print_status(out: Output, status: answers.ConnectionResponse) -> None:
    _print_mode(out, status)
    if status["State"] == "off":
        return
    out.print_line(": ".join(filter(None, ("state", status["State"], status["Detail"]))))
    out.print_line(f"relay: {status['Relay'] or 'none'}")
    out.print_line(f"addresses: {', '.join(status['Addresses']) or 'none'}")
    rows = [[site["Name"], site["Path"], f"{site['RTTMilliseconds']} ms"] for site in status["Connections"]]
    if rows:
        out.print_table(build_table(["site", "connection", "rtt"], rows))
    else:
        out.print_line("no site is connected")


def settle_consent(session: Session, mode: str | None, *, is_needed: bool) -> None:
    """Store the mode of --connect. Without that option, ask an administrator at a terminal who has not answered yet."""
    if mode is None and is_needed and _can_ask(session) and (status := _fetch_undecided_status(session)):
        mode = _prompt_for_mode(session, consent.QUESTION, consent.ROUTER_NOTE, status["RelayURLs"])
    if mode is None:
        return
    try:
        session.call("/dms/site/connection/set", {"Mode": mode})
    except Refusal as refusal:
        if refusal.status != 403:
            raise
        raise Refusal(
            refusal.code,
            "only an administrator may decide how pooled sites connect; nothing has been changed",
            status=403,
            hint=f"ask an administrator of this site to run `{DMS} machines connection {mode}`, and omit --connect",
        ) from None


def settle_computer_consent(session: Session, mode: str | None, *, is_needed: bool) -> None:
    """Do for a computer without a site what `settle_consent` does for a site."""
    settings = load_connection_settings(session.home)
    if mode is None and is_needed and not settings.mode and _can_ask(session):
        mode = _prompt_for_mode(
            session, consent.COMPUTER_QUESTION, consent.COMPUTER_NOTE, settings.relay_urls
        )
    if mode is not None:
        _store_computer_settings(session, mode)


def list_consent_options(session: Session, mode: str | None) -> list[str]:
    """Return the option that a command without a terminal needs in place of the question, if it needs one."""
    if mode:
        return [f"--connect {mode}"]
    return ["--connect anywhere"] if _fetch_undecided_status(session) else []


def _fetch_undecided_status(session: Session) -> answers.ConnectionResponse | None:
    """Return the state of the connection if nobody has chosen a mode, and the caller may."""
    with suppress_missing_or_forbidden():  # only administrators may read it
        status = session.call("/dms/site/connection/get")
        return None if status["Mode"] else status
    return None


def _can_ask(session: Session) -> bool:
    # --yes does not silence the question, because it is no consent to a third party.
    return not session.json and is_at_terminal()


def _prompt_for_mode(session: Session, question: str, note: str, relay_urls: Sequence[str]) -> str:
    choices = consent.list_consent_choices(relay_urls)
    session.output.log(question)
    for number, choice in enumerate(choices, 1):
        session.output.log(f"  {number}. {choice.title}\n{_wrap(choice.description, indent='     ')}")
    session.output.log(_wrap(f"{note} `{DMS} machines connection` changes or ends this."))
    number = click.prompt("Your choice", type=click.IntRange(1, len(choices)), default=1, err=True)
    return choices[number - 1].mode


def _wrap(text: str, indent: str = "") -> str:
    return textwrap.fill(
        text, TEXT_WIDTH, initial_indent=indent, subsequent_indent=indent, break_on_hyphens=False
    )
