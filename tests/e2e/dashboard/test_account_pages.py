"""Accounts and rights in the browser: invitations, second factors, grants, the admin panel and the browsable API."""

import base64
import hashlib
import hmac
import json
import re
import struct
import time
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect
from websockets.typing import Origin

from capabilities.config.numbers import NUMBERS
from tests.e2e.browser import Visitor, log_in, open_window
from tests.support.envelopes import make_rest_client
from tests.support.live.operations import make_ensemble, shut_down, wait_for_status
from tests.support.services import wait_for
from tests.support.site import Site

PASSWORD = "correct horse battery"
WAIT_S = 30.0
ACCESS_ENDED = 4401
VALUE = "s3cr3t-of-the-api"
CAPABILITY = "/dms/backup/status"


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


def test_capabilities_page_grants_and_revokes(site: Site, browser: Browser) -> None:
    with open_window(browser, site) as guest, open_window(browser, site) as window:
        viewer = sign_up(site, guest, "wanda", "viewer")
        here = viewer.url.rstrip("/")
        viewer.goto(f"{here}/capabilities/")
        viewer.get_by_label("may do").fill("/dms/node/drain")
        viewer.get_by_role("button", name="Ask").click()
        expect(viewer.get_by_text("Missing:")).to_be_visible()

        log_in(window)
        page = window.open("/capabilities/?who=wanda&can=/dms/node/drain")
        page.get_by_role("link", name="Grant it").click()
        expect(page.locator("#subject")).to_have_value("wanda")
        page.get_by_role("button", name="Grant", exact=True).click()
        expect(page.get_by_text("Granted to wanda")).to_be_visible()
        viewer.reload()
        expect(viewer.locator("#check .state")).to_contain_text("Allowed")

        granted = page.locator(".cap", has_text="/dms/node/drain").first
        granted.get_by_role("button", name=re.compile("Revoke token")).click()
        page.get_by_role("dialog").get_by_role("button", name="Revoke", exact=True).click()
        expect(page.get_by_text("The change is in effect.")).to_be_visible()
        expect(page.locator(".cap", has_text="/dms/node/drain")).to_have_count(0)
        viewer.reload()
        expect(viewer.locator("#check .state").first).to_contain_text("Refused")
        expect(viewer.locator("#check")).to_contain_text("revoked")
        assert window.complaints == []


def test_user_logs_in_with_an_authenticator_app_and_a_passkey(site: Site, named: Visitor) -> None:
    page = sign_up(site, named, "dora", "deployer")
    here = page.url.rstrip("/")
    page.goto(f"{here}/account/2fa/totp/activate/")
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Confirm").click()
    secret = page.locator("#authenticator_secret").input_value()
    assert named.violations() == []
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


def open_list(page: Page, title: str) -> None:
    page.get_by_role("navigation", name="Main", exact=True).get_by_role("link", name="Admin panel").click()
    tile = page.get_by_role("navigation", name="Main lists").get_by_role("link", name=title)
    expect(tile).to_be_in_viewport()
    tile.click()
    expect(page.get_by_role("heading", level=1)).to_have_text(title)


def search_list(page: Page, text: str) -> None:
    page.locator("#searchbar").fill(text)
    page.locator("#searchbar").press("Enter")
    page.wait_for_url(re.compile(r"\?q="))


def find_port_holder(admin: Visitor, port: int) -> None:
    page = admin.open("/")
    open_list(page, "Ports")
    search_list(page, str(port))
    row = page.get_by_role("row", name=f"{port} 8080/tcp wiki one port-holder")
    expect(row).to_contain_text("In use")
    row.get_by_role("link", name="one", exact=True).click()
    page.get_by_role("link", name="Logs", exact=True).click()
    expect(page.locator("#log-text")).to_contain_text("listening")


def grant_token(page: Page) -> None:
    open_list(page, "UCAN tokens")
    page.get_by_role("link", name="Grant", exact=True).click()
    page.get_by_label("To", exact=True).fill("port-holder")
    page.get_by_label("Capabilities, one a line").fill(CAPABILITY)
    page.get_by_role("button", name="Grant", exact=True).click()
    expect(page.get_by_text("Granted to port-holder.")).to_be_visible()


def revoke_token(admin: Visitor) -> None:
    page = admin.page
    open_list(page, "UCAN tokens")
    search_list(page, "port-holder")
    row = page.get_by_role("row").filter(has_text=CAPABILITY)
    row.get_by_role("checkbox").check()
    row.get_by_role("checkbox").press("Enter")  # must not skip the confirmation
    page.get_by_role("button", name="Revoke").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_role("listitem")).to_contain_text(f"of port-holder for {CAPABILITY}")
    assert admin.violations() == []
    dialog.get_by_role("button", name="Revoke").click()
    expect(row).to_contain_text("Revoked")


def test_administrator_finds_who_holds_a_port_and_revokes_a_token(window: Visitor) -> None:
    site = window.site
    site.cli("people", "add", "port-holder")
    with make_rest_client(site, site.json("people", "token", "port-holder")["token"]) as holder:
        wiki = make_ensemble(
            "trap exit TERM; echo listening; sleep 600 & wait", ports=[{"public": 0, "private": 8080}]
        )
        wiki["metadata"] = {"name": "wiki"}
        submitted = holder.post("/dms/node/deployment/new", json={"Ensemble": json.dumps(wiki)})
        wait_for_status(site, submitted.json()["EnsembleID"], "Running")
        (reservation,) = holder.get("/ports/").json()["items"]
        find_port_holder(window, reservation["port"])

        grant_token(window.page)
        assert holder.post(CAPABILITY, json={}).status_code == 200
        revoke_token(window)
        assert holder.post(CAPABILITY, json={}).status_code == 403
        assert holder.post("/dms/node/deployment/list", json={}).status_code == 200
    shut_down(site, submitted.json()["EnsembleID"])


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


def test_a_secret_is_created_found_and_deleted_with_the_forms(window: Visitor) -> None:
    page = window.open("/")
    page.get_by_text("Account of").locator("..").click()
    page.get_by_role("link", name="REST API").click()
    page.get_by_role("link", name="secrets", exact=True).click()
    answer = page.locator("#answer")
    send_form(page, "Create", name="no name", secret=VALUE)
    expect(answer).to_contain_text("urn:dms:problem:invalid_request")
    send_form(page, "Create", name="FROM_THE_API")
    expect(answer).to_contain_text("201 Created")
    assert VALUE not in page.content()
    send_form(page, "Filter", search="FROM_THE")
    page.wait_for_url("**/secrets/?search=FROM_THE")
    page.get_by_role("link", name="FROM_THE_API").click()
    page.get_by_role("button", name="OPTIONS").click()
    expect(answer).to_contain_text('"PUT"')
    send_form(page, "Delete")
    expect(answer).to_contain_text("204 No Content")
    assert "FROM_THE_API" not in window.site.cli("secrets", "list").stdout
    # The browser reports the status of the refusal.
    assert [one for one in window.complaints if "422" not in one] == []
    window.complaints.clear()


def test_a_behavior_is_invoked_with_its_form(window: Visitor) -> None:
    page = window.open("/api/v1/dms/node/deployment/list")
    send_form(page, "Invoke", Status="Running")
    expect(page.get_by_role("alert")).to_contain_text("Status must be JSON")
    send_form(page, "Invoke", Status='["Running"]', Limit="5")
    expect(page.locator("#answer")).to_contain_text('"Total": 0')
    assert [one for one in window.complaints if "405" not in one] == []
    window.complaints.clear()


def test_api_reference_has_topics_that_fit_a_phone_and_sends_requests_with_the_session(
    window: Visitor,
) -> None:
    page = window.open("/api/v1/")
    page.get_by_role("main").get_by_role("link", name="API reference").click()
    page.wait_for_url("**/api/docs/")
    page.set_viewport_size({"width": 390, "height": 800})
    descriptions = page.locator(".opblock-tag > small")
    expect(descriptions.first).to_be_visible()
    assert min(descriptions.evaluate_all("all => all.map(one => one.offsetWidth)")) > 250

    page.set_viewport_size({"width": 1440, "height": 900})
    page.get_by_role("link", name="Your access").click()
    page.get_by_text("List the caller's valid API tokens").click()
    # The example has members of a schema to which the answer's schema only refers.
    expect(page.locator(".responses-table").first).to_contain_text('"ExpiresAt"')
    page.get_by_role("button", name="Try it out").click()
    page.get_by_role("button", name="Execute").click()
    expect(page.locator(".live-responses-table")).to_contain_text('"Tokens"')
