"""Strangers, members, and strangers again: three sites on one machine, told apart by home and port."""

import base64
import json
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from typing import Any

import httpx
import pytest
from playwright.sync_api import expect

from tests.e2e.browser import Visitor, log_in, open_window, run_chromium, unfold_form
from tests.support.services import wait_for
from tests.support.site import Site, running_site

pytestmark = pytest.mark.xdist_group("two_sites")
HELLO = "/public/hello"


@pytest.fixture(scope="module")
def sites():
    """A, B and C, started together."""
    with ExitStack() as stack:
        made = [stack.enter_context(running_site(start=False, migrated=True)) for _ in range(3)]
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(lambda site: site.up(), made))
        yield made


def did(site: Site) -> str:
    return str(site.document["did"])


def calls(site: Site, dest: str, path: str = HELLO) -> tuple[int, str]:
    """Return exit code and problem of a call as the site's node."""
    done = site.cli("actor", "cmd", path, "--dest", dest, check=False)
    return done.returncode, done.stderr


def granted(site: Site, subject: str) -> list[int]:
    """Return the numbers of the tokens that a site has issued to a DID and not revoked."""
    listed = site.json("cap", "list")["items"]
    return [item["id"] for item in listed if item["subject"] == subject and not item["revoked_at"]]


def rest(site: Site) -> httpx.Client:
    """Return a client of a site's REST interface, as its administrator."""
    headers = {"Authorization": f"Bearer {site.token}"}
    return httpx.Client(base_url=site.url, headers=headers, trust_env=False, timeout=30)


def moment_at(site: Site, query: str, did: str, after: datetime) -> datetime:
    """Return the moment that the rows of a site answer with, of what came from `did` after another moment."""

    def look() -> Any:
        with closing(sqlite3.connect(site.home / "db" / "dms.sqlite3", timeout=60)) as rows:
            (found,) = rows.execute(query, [did, f"{after:%Y-%m-%d %H:%M:%S.%f}"]).fetchone()
        return found

    return datetime.fromisoformat(str(wait_for(look, what="the row"))).replace(tzinfo=UTC)


def join(guest: Site, host: Site) -> None:
    """Let a site join another one; harmless when it has: each test may be the first."""
    guest.cli("join", invited(host), "--yes")


def invited(site: Site, *options: str) -> str:
    return str(site.json("invite", *options)["Link"])


def altered(link: str, **changes: Any) -> str:
    """Return the link with members changed, as somebody on its way could."""
    address, _, packed = link.partition("#")
    document = json.loads(base64.urlsafe_b64decode(packed + "=" * (-len(packed) % 4))) | changes
    return f"{address}#{base64.urlsafe_b64encode(json.dumps(document).encode()).decode()}"


def test_unjoined_sites_are_told_what_is_missing(sites):
    a, b, _ = sites
    code, text = calls(b, a.url)
    assert code == 1
    assert "no token for /public/hello" in text
    assert "capability /public/hello" in text
    code, text = calls(b, did(a))
    assert code == 1
    assert "no address" in text


def test_a_link_joins_two_sites_and_no_third(sites):
    a, b, c = sites
    link = invited(a, "--can", "/dms/node/onboarding/status", "--note", "b")
    assert "invitation of this site itself" in a.cli("join", link, "--yes", check=False).stderr
    refused = b.cli("join", altered(link, can=["/dms/node"]), "--yes", check=False)
    assert refused.returncode == 1
    assert "altered" in refused.stderr

    asked = b.cli("join", link, check=False)
    assert asked.returncode == 1
    assert "nothing has been changed" in asked.stderr
    assert "ask for the site's identity" in asked.stderr
    assert not b.json("peers", "list")["Peers"]

    assert b.json("join", link, "--yes")["DID"] == did(a)
    assert b.json("join", link, "--yes")["DID"] == did(a)
    assert calls(b, did(a)) == (0, "")
    assert calls(a, did(b)) == (0, "")
    assert b.json("actor", "cmd", "/dms/node/onboarding/status", "--dest", did(a))["onboarded"] is False
    code, text = calls(a, did(b), "/dms/node/onboarding/status")
    assert code == 1
    assert "may not invoke /dms/node/onboarding/status" in text

    refused = c.cli("join", link, "--yes", check=False)
    assert refused.returncode == 1
    assert "used by another site" in refused.stderr
    (known,) = b.json("peers", "list")["Peers"]
    assert (known["did"], known["state"], known["via"]) == (did(a), "reachable", "https")
    assert len(granted(a, did(b))) == 1


def test_joined_sites_invoke_each_other_over_rest(sites):
    a, b, _ = sites
    join(b, a)
    with rest(b) as client:
        request = {"Dest": did(a), "Behavior": HELLO}
        answer = client.post("/api/v1/dms/node/peers/invoke", json=request)
        assert answer.json()["Payload"]["DID"]["uri"] == did(a)
        request["Behavior"] = "/dms/node/onboarding/offboard"
        answer = client.post("/api/v1/dms/node/peers/invoke", json=request)
        assert answer.status_code == 403
        assert answer.json()["capability"] == "/dms/node/onboarding/offboard"
        assert client.get("/api/v1/peers/").json()["items"][0]["did"] == did(a)


def test_revoked_token_is_refused_by_the_other_site(sites):
    a, b, _ = sites
    join(b, a)
    held = granted(a, did(b))
    assert held
    for token in held:
        a.cli("cap", "revoke", str(token))
    code, text = calls(b, did(a))
    assert code == 1
    assert "revoked" in text


def test_revocation_by_an_organisation_reaches_a_site_that_was_down(sites):
    """B is a member of C's network, which A trusts; C revokes B's membership while A is down."""
    a, b, c = sites
    # What A gave B itself: whom it has ended nobody else lets in.
    for token in granted(a, did(b)):
        a.cli("cap", "revoke", str(token))
    join(a, c)
    join(b, c)
    a.cli("cap", "anchor", "--require", json.dumps(a.json("cap", "grant", did(c), "/public")))
    b.cli("cap", "anchor", "--provide", json.dumps(c.json("cap", "grant", did(b), "/public")))
    # By its address: B has not joined A, and need not have met it.
    there, organisation = a.url, did(c)
    assert calls(b, there) == (0, "")
    port = str(a.document["port"])
    a.cli("down")
    down = datetime.now(UTC)
    code, text = calls(b, there)
    assert code == 1
    assert "no connection" in text
    held = granted(c, did(b))
    assert held
    for token in held:
        c.cli("cap", "revoke", str(token))
    let_through = [down]
    with ThreadPoolExecutor(1) as pool, rest(b) as client:
        starting = pool.submit(a.up, "--port", port)

        def refused() -> bool:
            asked = datetime.now(UTC)
            answer = client.post("/api/v1/dms/node/peers/invoke", json={"Dest": there, "Behavior": HELLO})
            if answer.is_success:
                let_through.append(asked)
            return "may not invoke /public/hello" in answer.text

        wait_for(refused, timeout_s=120, what="the revocation at A")
        starting.result()
    # A notes that its first hello was answered once it has kept what the answer says is revoked, which counts from then
    # on. How long that takes says how busy the machine is.
    answered = moment_at(
        a,
        "SELECT min(at) FROM node_peerevent JOIN node_peer ON node_peer.id = peer_id"
        " WHERE kind = 'hello' AND did = ? AND at > ?",
        organisation,
        down,
    )
    known = moment_at(
        a,
        "SELECT max(created_at) FROM capabilities_anchor"
        " WHERE kind = 'revoke' AND key LIKE ? || '#%' AND created_at > ?",
        organisation,
        down,
    )
    assert known < answered
    assert let_through[-1] < answered
    peers = {peer["did"]: peer for peer in a.json("peers", "list")["Peers"]}
    assert peers[organisation]["state"] == "reachable"


def test_sites_are_joined_and_separated_in_the_browser(sites):
    """An invitation made on A's page is used on B's, shown on both, and ended on A's."""
    a, b, _ = sites
    with (
        run_chromium() as browser,
        open_window(browser, a) as at_a,
        open_window(browser, b, width=390) as at_b,
    ):
        for window in (at_a, at_b):
            log_in(window)
        page = at_a.open("/peers/")
        unfold_form(page, "Invite a site")
        page.get_by_label("Name of the other site").fill("the lab of B")
        page.get_by_role("radio", name="Off").check()  # this test has no namespace for an endpoint
        page.get_by_role("button", name="Create a link").click()
        link = page.locator("#invitation-link").inner_text()
        clean(at_a)

        page = at_b.open("/peers/")
        unfold_form(page, "Join a site")
        page.get_by_label("Invitation link").fill(altered(link, want=["/dms/node"]))
        page.get_by_role("button", name="Show the invitation").click()
        expect(page.get_by_role("alert")).to_contain_text("altered")
        # The browser itself complains of the answer 400, and of nothing else.
        assert ["400" in complaint for complaint in at_b.complaints] == [True]
        at_b.complaints.clear()
        page.get_by_label("Invitation link").fill(link)
        page.get_by_role("button", name="Show the invitation").click()
        expect(page.get_by_role("heading", name="What the other site may do here")).to_be_visible()
        clean(at_b)
        page.get_by_role("button", name="Join", exact=True).click()
        page.get_by_role("link", name="Connections between sites").click()
        expect(page.locator("#peers")).to_contain_text(a.url)
        clean(at_b)
        page.locator("#peers tr", has_text=a.url).get_by_role("button", name="Test the connection to").click()
        expect(page.get_by_role("status").first).to_contain_text("It answered")
        assert calls(b, did(a)) == (0, "")

        page = at_a.open("/peers/")
        row = page.locator("#peers tr", has_text=b.url)
        row.get_by_role("button", name="End").click()
        page.get_by_role("button", name="End agreement").click()
        expect(page.get_by_role("status").first).to_contain_text("revoked")
        code, text = calls(b, did(a))
        assert code == 1
        assert "has ended its agreement with" in text
        opened = at_a.open(f"/join/#{link.partition('#')[2]}")
        expect(opened.locator("[data-invitation]").first).to_contain_text(link[-8:])
        clean(at_a)


def clean(window: Visitor) -> None:
    assert window.violations() == []
    assert window.overflow() <= 0
    assert window.complaints == []
