"""The agreement between two sites, and the certificate by which one knows the other."""

import base64
import hashlib
import json
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import httpx
import pytest
from playwright.sync_api import expect

from tests.e2e.browser import Visitor, log_in, open_window, unfold_form
from tests.support.envelopes import make_rest_client
from tests.support.live.operations import make_ensemble
from tests.support.services import find_free_port, wait_for
from tests.support.site import Site

pytestmark = pytest.mark.xdist_group("lending")


def get_did(site: Site) -> str:
    return str(site.document["did"])


def call_site(site: Site, dest: str, path: str = "/public/hello") -> tuple[int, str]:
    """Return exit code and problem of a call as the site's node."""
    done = site.cli("actor", "cmd", path, "--dest", dest, check=False)
    return done.returncode, done.stderr


def alter_link(link: str, **changes: Any) -> str:
    """Return the link with members changed, as somebody on its way could."""
    address, _, packed = link.partition("#")
    document = json.loads(base64.urlsafe_b64decode(packed + "=" * (-len(packed) % 4))) | changes
    return f"{address}#{base64.urlsafe_b64encode(json.dumps(document).encode()).decode()}"


def check_window(window: Visitor) -> None:
    assert window.violations() == []
    assert window.overflow() <= 0
    assert window.complaints == []


@pytest.fixture
def pooled_again(sites) -> Iterator[None]:
    """Give the sites their agreement back after the test."""
    yield
    site, lender = sites
    site.cli("join", lender.json("invite", "--pool")["Link"], "--yes")


def test_own_certificate_is_trusted_only_by_those_who_have_it(sites):
    _, lender = sites
    with pytest.raises(httpx.ConnectError):
        httpx.get(f"{lender.url}/livez", timeout=60, trust_env=False)
    trust = ssl.create_default_context(cafile=str(lender.home / "tls" / "certificate.pem"))
    assert httpx.get(f"{lender.url}/livez", verify=trust, timeout=60, trust_env=False).status_code == 200
    assert (lender.home / "tls" / "key.pem").stat().st_mode & 0o077 == 0


def test_laptop_uses_exec_and_ssh_with_a_pinned_certificate(sites, tmp_path):
    _, lender = sites
    certificate = ssl.PEM_cert_to_DER_cert((lender.home / "tls" / "certificate.pem").read_text())
    link = f"{lender.url}#sha256={hashlib.sha256(certificate).hexdigest()}"
    environment = {"DMS_URL": link, "DMS_TOKEN": lender.token, "HOME": str(tmp_path), "no_proxy": "*"}
    laptop = replace(lender, home=tmp_path / "laptop", environment=environment)
    tree = make_ensemble("trap exit TERM; sleep 600 & wait")
    box = lender.ask("/dms/node/deployment/new", Ensemble=tree)["EnsembleID"]
    try:
        wait_for(lambda: lender.read(f"/deployments/{box}/")["status"] == "Running", timeout_s=120)
        for command in ("exec", "ssh"):
            assert laptop.cli(command, box, "--", "echo", "inside").stdout == "inside\n"
            refused = laptop.cli(
                "--url", f"{lender.url}#sha256={'a' * 64}", command, box, "--", "true", check=False
            )
            assert refused.returncode and "intercepts" in refused.stderr
    finally:
        lender.cli("delete", box, "--stop")


def test_connect_finds_a_pinned_site_after_both_addresses_have_changed(sites):
    site, lender = sites
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda member: member.cli("down"), sites))
        list(pool.map(lambda member: member.up("--port", str(find_free_port())), sites))
    assert site.json("peers", "ping", get_did(lender), check=False)["Error"]

    site.cli("peers", "connect", lender.url)

    for here, there in ((site, lender), (lender, site)):
        assert here.json("peers", "ping", get_did(there))["RTT"] > 0


def test_call_beyond_the_agreement_is_refused_with_the_missing_capability(sites):
    site, lender = sites
    with make_rest_client(site, site.token) as http:
        request = {"Dest": get_did(lender), "Behavior": "/public/hello"}
        response = http.post("/dms/node/peers/invoke", json=request)
        assert response.json()["Payload"]["DID"]["uri"] == get_did(lender)
        request["Behavior"] = "/dms/node/onboarding/offboard"
        response = http.post("/dms/node/peers/invoke", json=request)
    assert (response.status_code, response.json()["capability"]) == (403, "/dms/node/onboarding/offboard")


@pytest.mark.usefixtures("pooled_again")
def test_revoked_token_is_refused_until_the_sites_join_in_the_browser_and_one_ends_the_agreement(
    browser, sites
):
    site, lender = sites
    for token in lender.json("cap", "list")["items"]:
        if token["subject"] == get_did(site) and not token["revoked_at"]:
            lender.cli("cap", "revoke", str(token["id"]))
    code, text = call_site(site, get_did(lender))
    assert (code, "revoked" in text) == (1, True)

    with (
        open_window(browser, lender) as at_lender,
        open_window(browser, site, width=390) as at_site,
    ):
        for window in (at_lender, at_site):
            log_in(window)
        page = at_lender.open("/peers/")
        unfold_form(page, "Invite a site")
        page.get_by_label("Name of the other site").fill("the lab")
        page.get_by_role("radio", name="Off").check()  # this test has no namespace for an endpoint
        page.get_by_role("button", name="Create a link").click()
        link = page.locator("#invitation-link").inner_text()
        check_window(at_lender)

        page = at_site.open("/peers/")
        unfold_form(page, "Join a site")
        page.get_by_label("Invitation link").fill(alter_link(link, want=["/dms/node"]))
        page.get_by_role("button", name="Show the invitation").click()
        expect(page.get_by_role("alert")).to_contain_text("altered")
        # The browser itself complains of the answer 400, and of nothing else.
        assert ["400" in complaint for complaint in at_site.complaints] == [True]
        at_site.complaints.clear()
        page.get_by_label("Invitation link").fill(link)
        page.get_by_role("button", name="Show the invitation").click()
        expect(page.get_by_role("heading", name="What the other site may do here")).to_be_visible()
        check_window(at_site)
        page.get_by_role("button", name="Join", exact=True).click()
        page.get_by_role("link", name="Connections between sites").click()
        expect(page.locator("#peers")).to_contain_text(lender.url)
        check_window(at_site)
        page.locator("#peers tr", has_text=lender.url).get_by_role(
            "button", name="Test the connection to"
        ).click()
        expect(page.get_by_role("status").first).to_contain_text("It answered")
        assert call_site(site, get_did(lender)) == (0, "")

        page = at_lender.open("/peers/")
        row = page.locator("#peers tr", has_text=site.url)
        row.get_by_role("button", name="End").click()
        page.get_by_role("button", name="End agreement").click()
        expect(page.get_by_role("status").first).to_contain_text("revoked")
        code, text = call_site(site, get_did(lender))
        assert code == 1
        assert "has ended its agreement with" in text
        opened = at_lender.open(f"/join/#{link.partition('#')[2]}")
        expect(opened.locator("[data-invitation]").first).to_contain_text(link[-8:])
        check_window(at_lender)
