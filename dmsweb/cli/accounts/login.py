"""`login` and `logout`: let every verb work against a site on another machine."""

from __future__ import annotations

import hashlib
import platform
import secrets
import sys
import time
import webbrowser

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.client.saved_login import SavedLogin
from dmsweb.client.transport import Transport

POLL_S = 1.0
KEY_LENGTH = 15  # the first characters of an API token name it


@cli_command(
    "login", help="Log in to a site on another machine. Most commands then work there, until logout."
)
@click.argument("address", metavar="URL")
@click.option("--browser/--no-browser", default=True, help="Whether to open the page in a browser.")
def login(session: Session, address: str, browser: bool) -> None:
    """Get an API token, which a person confirms on a page of the site, and save it in the home."""
    url = address if "://" in address else f"https://{address}"
    client = Transport.connect(session.home, url, "none")
    secret = secrets.token_urlsafe(32)
    challenge = hashlib.sha256(secret.encode()).hexdigest()
    pending_login = client.send(
        "POST", "/login/begin", json={"Challenge": challenge, "Name": platform.node()[:60] or "a computer"}
    )
    session.output.log(f"open {pending_login['Page']}\nand type the code {pending_login['Code']}")
    if browser and sys.stderr.isatty():
        webbrowser.open(pending_login["Page"])
    until = time.monotonic() + pending_login["WaitS"]
    while not (token := client.send("POST", "/login/claim", json={"Secret": secret})["Token"]):
        if time.monotonic() > until:
            raise Refusal("timed_out", "nobody has confirmed the login", hint=f"run {DMS} login again")
        time.sleep(POLL_S)
    SavedLogin(client.url, token).save(session.home)
    name = Transport.connect(session.home, client.url, token).get("/me/")["name"]
    session.show(
        {"url": client.url, "name": name}, f"logged in to {client.url} as {name}; {DMS} logout ends it"
    )


@cli_command("logout", help="End the login to another site. Commands then work on this machine's site again.")
def logout(session: Session) -> None:
    """Revoke the saved API token and delete it. An unreachable site keeps the token until it expires."""
    saved = SavedLogin.load(session.home)
    if saved is None:
        session.show({"url": ""}, "not logged in to another site")
        return
    warning = ""
    try:
        client = Transport.connect(session.home, saved.url, saved.token)
        client.call("/dms/token/revoke", {"Key": saved.token[:KEY_LENGTH]})
    except Refusal as refusal:
        warning = f"; its API token could not be revoked ({refusal.detail}), so revoke it on the site's page API tokens"
    SavedLogin.delete(session.home)
    session.show({"url": saved.url}, lambda out: out.print_line(f"logged out of {saved.url}{warning}"))
