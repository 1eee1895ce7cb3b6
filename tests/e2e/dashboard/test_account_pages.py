"""Accounts in the browser: invitations, second factors, the admin panel and the browsable API."""

import base64
import hashlib
import hmac
import struct
import time
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect
from websockets.typing import Origin

from capabilities.config.numbers import NUMBERS
from tests.e2e.browser import Visitor, open_window
from tests.support.services import wait_for
from tests.support.site import Site

PASSWORD = "correct horse battery"
WAIT_S = 30.0
ACCESS_ENDED = 4401


def compute_totp_code(secret: str) -> str:
    """Return what an authenticator app shows now (RFC 6238)."""
    key = base64.b32decode(secret + "=" * (-len(secret) % 8))
    digest = hmac.new(key, struct.pack(">Q", int(time.time()) // 30), hashlib.sha1).digest()
    at = digest[-1] & 15
    return f"{(struct.unpack('>I', digest[at : at + 4])[0] & 0x7FFFFFFF) % 1_000_000:06d}"


@pytest.fixture
def named(site: Site, browser: Browser) -> Iterator[Visitor]:
    """A window that reaches the site by a name: browsers tie passkeys to one."""
    with open_window(browser, site) as window:
        yield window
        # A page that is refused is an error in the console, too.
        assert [text for text in window.complaints if "403" not in text] == []


def sign_up(site: Site, window: Visitor, name: str, role: str) -> Page:
    """Sign up by an invitation."""
    link = site.json("people", "invite", "--role", role)["link"]
    window.page.goto(link)
    expect(window.page.get_by_role("heading", name="You are invited")).to_be_visible()
    window.page.get_by_label("Name").fill(name)
    window.page.get_by_label("Password").fill(PASSWORD)
    window.page.get_by_role("button", name="Create my account").click()
    window.page.wait_for_selector(".avatar-button")
    return window.page


def log_out(page: Page) -> None:
    page.locator(".avatar-button").click()
    page.get_by_role("button", name="Log out").click()
    page.get_by_role("button", name="Log in").wait_for()
    page.wait_for_load_state()


def test_user_logs_in_with_an_authenticator_app_and_a_passkey(site: Site, named: Visitor) -> None:
    page = sign_up(site, named, "dora", "deployer")
    here = page.url.rstrip("/")
    page.goto(f"{here}/account/2fa/totp/activate/")
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Confirm").click()
    secret = page.locator("#authenticator_secret").input_value()
    wait_for(lambda: time.time() % 30 < 20, what="a code with time left")
    page.locator("input[name=code]").fill(compute_totp_code(secret))
    page.get_by_role("button", name="Activate").click()
    recovery = page.locator("#recovery_codes").input_value().split()[0]

    session = named.context.new_cdp_session(page)
    session.send("WebAuthn.enable")
    options = {
        "protocol": "ctap2",
        "transport": "internal",
        "hasResidentKey": True,
        "hasUserVerification": True,
        "isUserVerified": True,
        "automaticPresenceSimulation": True,
    }
    session.send("WebAuthn.addVirtualAuthenticator", {"options": options})
    page.goto(f"{here}/account/2fa/webauthn/add/")
    page.locator("input[name=name]").fill("this laptop")
    page.locator("input[name=passwordless]").check()
    page.locator("#mfa_webauthn_add").click()
    page.wait_for_url(lambda url: not url.endswith("/add/"))
    page.goto(f"{here}/account/2fa/webauthn/")
    expect(page.get_by_text("this laptop")).to_be_visible()

    # Password and a code.
    log_out(page)
    page.get_by_label("Name").fill("dora")
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Log in").click()
    page.locator("input[name=code]").fill(recovery)
    page.get_by_role("button", name="Sign In").click()
    page.wait_for_selector(".avatar-button")
    # The passkey alone.
    log_out(page)
    page.get_by_role("button", name="Use a passkey").click()
    page.wait_for_selector(".avatar-button")
    expect(page.get_by_text("Account of dora")).to_be_attached()


def test_disabling_an_account_ends_its_socket_at_once(site: Site) -> None:
    site.cli("people", "add", "sam")
    headers = {"Authorization": f"Bearer {site.json('people', 'token', 'sam')['token']}"}
    address = f"{site.url.replace('http', 'ws', 1)}/ws/live/"
    with connect(address, origin=Origin(site.url), additional_headers=headers, proxy=None) as socket:
        socket.send('{"subscribe": []}')
        assert "subscribed" in str(socket.recv(timeout=WAIT_S))
        site.cli("people", "disable", "sam")
        # Looking again from time to time would take twice as long.
        with pytest.raises(ConnectionClosed) as caught:
            socket.recv(timeout=NUMBERS.socket_recheck_s / 2)
    assert caught.value.rcvd is not None
    assert caught.value.rcvd.code == ACCESS_ENDED


def test_list_marks_its_current_page(window: Visitor) -> None:
    for _ in range(13):  # a page has 25 rows, and each call is audited
        window.site.ask("/dms/role/set", Name="reader", Capabilities=["/dms/deployment"])
        window.site.ask("/dms/role/remove", Name="reader")
    pages = window.open("/admin/capabilities/auditentry/?p=2").get_by_role(
        "navigation", name="Pages", exact=True
    )
    expect(pages.get_by_text("2", exact=True)).to_have_css("font-weight", "700")
    expect(pages.get_by_text("1", exact=True)).not_to_have_css("font-weight", "700")


def send_form(page: Page, title: str, **members: str) -> None:
    """Fill in the form of a verb and send it."""
    form = page.get_by_role("form", name=title, include_hidden=True)
    if not form.is_visible():
        page.locator("summary", has_text=title).click()
    for name, value in members.items():
        form.locator(f"[name={name}]").fill(value)
    form.get_by_role("button", name=title).click()


def test_a_behavior_is_invoked_with_its_form(window: Visitor) -> None:
    page = window.open("/api/v1/dms/node/deployment/list")
    send_form(page, "Invoke", Status="Running")
    expect(page.get_by_role("alert")).to_contain_text("Status must be JSON")
    send_form(page, "Invoke", Status='["Running"]', Limit="5")
    expect(page.locator("#answer")).to_contain_text('"Total": 0')
    assert [one for one in window.complaints if "405" not in one] == []
    window.complaints.clear()


def test_api_reference_sends_requests_with_the_session(window: Visitor) -> None:
    page = window.open("/api/docs/")
    page.get_by_role("link", name="Your access").click()
    page.get_by_text("List the caller's valid API tokens").click()
    # The example has members of a schema to which the answer's schema only refers.
    expect(page.locator(".responses-table").first).to_contain_text('"ExpiresAt"')
    page.get_by_role("button", name="Try it out").click()
    page.get_by_role("button", name="Execute").click()
    expect(page.locator(".live-responses-table")).to_contain_text('"Tokens"')
