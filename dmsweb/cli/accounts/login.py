"""`login` and `logout`: let every verb work against a site on another machine."""

import hashlib
import platform
import secrets
import sys
import time
import webbrowser
from contextlib import suppress

import click

from capabilities.rules.certificate_pins import PIN_MARK, PinMismatchError
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.accounts.leave import KEY_LENGTH, leave_joined_site
from dmsweb.cli.common.impact import can_prompt
from dmsweb.cli.common.session import Session, cli_command, make_yes_option
from dmsweb.client.connections import CERTIFICATE_CHANGED, CERTIFICATE_UNTRUSTED, translate_certificate_error
from dmsweb.client.errors import SiteRefusal
from dmsweb.client.saved_login import SavedLogin
from dmsweb.client.transport import NO_TOKEN, Transport

POLL_S = 1.0
IMPOSSIBLE_PIN = "0" * 64


@cli_command(
    "login", help="Log in to a site on another machine. Most commands then work there, until logout."
)
@click.argument("address", metavar="URL")
@click.option("--browser/--no-browser", default=True, help="Whether to open the page in a browser.")
def login(session: Session, address: str, browser: bool) -> None:
    """Get an API token, which a person confirms on a page of the site, and save it in the home."""
    url = address if "://" in address else f"https://{address}"
    client = Transport.connect(session.home, url, NO_TOKEN)
    if "#" not in url and client.url.lower().startswith("https://"):
        client.pin = _choose_pin(session, client.url, saved_pin=client.pin)
    secret = secrets.token_urlsafe(32)
    challenge = hashlib.sha256(secret.encode()).hexdigest()
    pending_login = client.send(
        "POST", "/login/begin", json={"Challenge": challenge, "Name": platform.node()[:60] or "a computer"}
    )
    session.output.log(f"open {pending_login['Page']}\nand type the code {pending_login['Code']}")
    if browser and sys.stderr.isatty() and pending_login["Page"].startswith(f"{client.url}/"):
        webbrowser.open(pending_login["Page"])
    until = time.monotonic() + pending_login["WaitS"]
    while not (token := client.send("POST", "/login/claim", json={"Secret": secret})["Token"]):
        if time.monotonic() > until:
            raise Refusal("timed_out", "nobody has confirmed the login", hint=f"run {DMS} login again")
        time.sleep(POLL_S)
    SavedLogin(client.url, token, client.pin).save(session.home)
    name = Transport.connect(session.home, client.url, token).get("/me/")["name"]
    session.show(
        {"url": client.url, "name": name}, f"logged in to {client.url} as {name}; {DMS} site logout ends it"
    )


def _choose_pin(session: Session, url: str, *, saved_pin: str) -> str:
    """Return the fingerprint to pin for a link without one; empty if a trusted authority has signed the certificate."""
    untrusted = _probe_certificate(session, url, pin="")
    if untrusted is None:
        return ""
    # The handshake fails, and reveals the certificate. Unlike a plain socket, this takes the way through a proxy.
    mismatch = _probe_certificate(session, url, pin=IMPOSSIBLE_PIN)
    if mismatch is None:
        raise untrusted
    fingerprint: str = mismatch.members["fingerprint"]
    if not saved_pin:
        _confirm_fingerprint(session, url, fingerprint, untrusted.detail)
    elif fingerprint != saved_pin:
        raise translate_certificate_error(PinMismatchError(fingerprint, saved_pin), url)
    return fingerprint


def _probe_certificate(session: Session, url: str, *, pin: str) -> Refusal | None:
    """Return why the site's certificate is refused, or None. Raise Refusal if the site cannot be reached."""
    client = Transport(url, NO_TOKEN, False, session.home, pin)
    try:
        with client.http, suppress(SiteRefusal):
            client.send("OPTIONS", "/login/begin")
    except Refusal as refusal:
        if refusal.code in (CERTIFICATE_CHANGED, CERTIFICATE_UNTRUSTED):
            return refusal
        raise
    return None


def _confirm_fingerprint(session: Session, url: str, fingerprint: str, problem: str) -> None:
    """Raise Refusal unless a person confirms the fingerprint. --yes does not, because it would accept any server."""
    detail = f"{problem.rstrip('.')}. Its fingerprint (SHA-256) is {fingerprint}"
    advice = "compare it with the login link from the site's administrator"
    if can_prompt(session):
        session.output.log(f"{detail}\n{advice}")
        if click.confirm("Trust this certificate?", err=True):
            return
        detail = "the certificate was not confirmed"
    hint = f"{advice}; if they match, run {DMS} login '{url}{PIN_MARK}{fingerprint}'"
    raise Refusal(CERTIFICATE_UNTRUSTED, detail, hint=hint, fingerprint=fingerprint)


@cli_command(
    "logout",
    help="End the login to another site, or leave the joined site NAME. Commands then work without that site.",
)
@click.argument("name", default="")
@make_yes_option("Do not ask before your last computer leaves a joined site.")
def logout(session: Session, name: str) -> None:
    """Revoke the saved API token and delete it. An unreachable site keeps the token until it expires."""
    if name:
        session.url, session.token = name, ""
        session.apply_saved_logins()
        if not session.sites:
            raise Refusal("not_found", f"this computer has not joined {name}", status=404)
    session.require_one_site()
    if session.sites and session.sites[0].name:
        leave_joined_site(session, session.sites[0])
        return
    saved = SavedLogin.load(session.home)
    if saved is None:
        session.show({"url": ""}, "not logged in to another site")
        return
    try:
        client = Transport.connect(session.home, saved.url, saved.token)
        ended = client.call("/dms/token/revoke", {"Key": saved.token[:KEY_LENGTH]}).get("AlsoRevoked", ())
        warning = "".join(f"\nrevoked with this login: {name}" for name in ended)
    except Refusal as refusal:
        warning = f"; its API token could not be revoked ({refusal.detail}), so revoke it on the site's page API tokens"
    saved.delete(session.home)
    session.show({"url": saved.url}, lambda out: out.print_line(f"logged out of {saved.url}{warning}"))
