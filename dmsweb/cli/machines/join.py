"""`machines join`: a site pools with the one that made a link, and a computer without a site gets an account there."""

import sys
import time

import click

from capabilities.rules.product import CLIENT_ONLY, DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.output import Output
from dmsweb.cli.common.session import Session, cli_command, use_saved_login
from dmsweb.cli.machines.connection import (
    connect_option,
    list_consent_options,
    settle_computer_consent,
    settle_consent,
)
from dmsweb.cli.machines.machine import propose_onboarding
from dmsweb.cli.machines.peers import print_mutual_grants
from dmsweb.client import answers
from dmsweb.client.agent.settings import load_connection_settings
from dmsweb.client.joining import can_use_endpoint, join_site_as_computer
from dmsweb.client.saved_login import list_default_sites
from node.guests.rules import ACCOUNT_LINK_OFFERS
from node.peers.rules.invitations import WORKER_REDEEM_CAPABILITY, InvitationLink, format_ns_as_utc


@cli_command(
    "join",
    help="Join the site that created a link: with this machine's site, or else with an account there.",
    chooses_site=True,
)
@click.argument("link")
@click.option("--yes", is_flag=True, help="Accept what the link says, without asking for confirmation.")
@connect_option
def join(session: Session, link: str, yes: bool, connect_mode: str | None) -> None:
    """Show what joining means, and join if the person agrees."""
    invitation = InvitationLink.parse(link)
    session.ignore_joined_default()
    if session.is_laptop or invitation.offers == ACCOUNT_LINK_OFFERS:
        _join_as_computer(session, invitation, connect_mode)
    else:
        use_saved_login(session)
        _join_as_site(session, link, connect_mode)


def _join_as_computer(session: Session, link: InvitationLink, connect_mode: str | None) -> None:
    link.require_unexpired(time.time_ns())
    if link.offers == (WORKER_REDEEM_CAPABILITY,):
        hint = f"on a Linux machine with the server: {DMS} machines worker --join LINK"
        raise Refusal(
            "bad_invitation", "this link invites a machine to become a node of that site", hint=hint
        )
    if not (session.json and session.yes):
        session.output.log(_describe_invitation(link))
    needs_connection = can_use_endpoint(link)
    if not _is_confirmed(session):
        is_undecided = needs_connection and not load_connection_settings(session.home).mode
        mode = connect_mode or ("anywhere" if is_undecided else "")
        raise _build_consent_refusal([f"--connect {mode}"] if mode else [])
    settle_computer_consent(session, connect_mode, is_needed=needs_connection)
    account = join_site_as_computer(session.home, link)
    login = account.login
    session.show(
        {
            "Name": login.name,
            "DID": login.did,
            "URL": login.url,
            "Account": account.name,
            "Until": account.until,
        },
        f"joined {login.name} as {account.name}",
    )
    if not session.json:
        option = "" if login in list_default_sites(session.home) else f" --url {login.name}"
        session.output.log(
            f"`{DMS}{option} machines` lists what you can use, and `{DMS}{option} run` runs a script there"
        )


def _describe_invitation(link: InvitationLink) -> str:
    name = link.name or "A site"
    if link.offers == ACCOUNT_LINK_OFFERS:
        offer = f"{name} ({link.did}) invites this computer to use an account there."
    else:
        offer = f"{name} ({link.did}) invites you to run work on its machines, until {format_ns_as_utc(link.until_ns)}."
    lines = [
        offer,
        "Its owner will be able to read and change all that you run there: code, data, secrets, logs and results.",
        "The site learns your user name, and this computer's name and IP address. It gets no access to this computer.",
    ]
    if not CLIENT_ONLY and link.offers != ACCOUNT_LINK_OFFERS:
        lines.append(f"To lend this machine, too, start a site before you join: {DMS} up")
    return "\n".join(lines)


def _join_as_site(session: Session, link: str, connect_mode: str | None) -> None:
    preview = session.call("/dms/node/peers/join/preview", {"Link": link})
    if not (session.json and session.yes):
        place = f" at {', '.join(preview['Addresses'])}" if preview["Addresses"] else ""
        session.output.log(f"{preview['Name']} ({preview['DID']}){place} invites this site.")
        print_mutual_grants(session.output, preview["Name"] or "the other site", "this site", preview)
    needs_connection = preview["HasEndpoint"] or preview.get("Shared", False)
    if not _is_confirmed(session):
        refusal = _build_consent_refusal(
            list_consent_options(session, connect_mode) if needs_connection else []
        )
        refusal.members |= preview
        raise refusal
    settle_consent(session, connect_mode, is_needed=needs_connection)
    response = session.call("/dms/node/peers/join", {"Link": link})
    session.show(response, lambda out: _print_join_result(out, response))
    if response.get("NeedsOnboarding"):
        propose_onboarding(session)


def _is_confirmed(session: Session) -> bool:
    return session.yes or (sys.stdin.isatty() and click.confirm("Join?", err=True))


def _build_consent_refusal(consent_options: list[str]) -> Refusal:
    return Refusal(
        "consent_needed",
        "joining needs your consent; nothing has been changed",
        hint=f"{DMS} machines join LINK {' '.join(['--yes', *consent_options])} agrees",
    )


def _print_join_result(out: Output, response: answers.JoinResponse) -> None:
    out.print_line(f"joined {response['Name']} ({response['DID']})")
    if response.get("Clock"):
        out.log(f"{response['Clock']}: set the clocks")
    for text in response.get("Warnings", ()):
        out.log(f"warning: {text}")
