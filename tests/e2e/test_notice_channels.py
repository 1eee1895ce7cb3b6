"""Channels on a running site: the command line, the worker's turns, and the bell in a browser."""

from collections.abc import Iterator

import httpx
import pytest
from playwright.sync_api import expect

from capabilities.config.numbers import NUMBERS
from tests.e2e.browser import Visitor
from tests.support.receivers import WebhookReceiver
from tests.support.services import wait_for
from tests.support.site import Site

CHANNEL = "/dms/notice/channel"


@pytest.fixture
def hooks(site: Site) -> Iterator[WebhookReceiver]:
    with WebhookReceiver() as receiver:
        yield receiver
    for one in site.ask(f"{CHANNEL}/list")["Channels"][2:]:
        site.ask(f"{CHANNEL}/remove", Name=one["Name"])


def test_the_command_line_adds_and_tests_a_webhook(site: Site, hooks: WebhookReceiver) -> None:
    secret = site.json("notice", "add", "ci", "--kinds", "failed", stdin=f"{hooks.url}\n")["Secret"]
    assert site.cli("notice", "test", "ci").stdout == "delivered: status 204\n"
    assert hooks.got[0].verified(secret)["data"]["url"] == f"{site.url}/notices/channels/"
    hooks.status = 500
    assert site.cli("notice", "test", "ci", check=False).returncode == 1
    assert "status 500" in site.cli("notice", "log", "ci").stdout


def test_the_slow_receivers_of_one_person_delay_nobody_else(site: Site, hooks: WebhookReceiver) -> None:
    site.ask("/dms/user/add", Name="slow", Role="viewer")
    token = site.ask("/dms/token/new", User="slow", Name="test")["Token"]
    site.ask(f"{CHANNEL}/add", Name="ci", SecretURL=hooks.url)
    headers = {"Authorization": f"Bearer {token}"}
    with (
        WebhookReceiver() as slow,
        httpx.Client(base_url=f"{site.url}/api/v1", headers=headers, trust_env=False) as http,
    ):
        slow.slow = True
        for number in range(NUMBERS.notice_channels_max):
            http.post(f"{CHANNEL}/add", json={"Name": f"c{number}", "SecretURL": slow.url}).raise_for_status()
        for number in range(NUMBERS.notice_channels_max):
            http.post(f"{CHANNEL}/test", json={"Name": f"c{number}"}).raise_for_status()
        wait_for(lambda: len(slow.got) > 1, what="the slow requests")
        site.ask(f"{CHANNEL}/test", Name="ci")
        wait_for(lambda: hooks.got, what="the other person's request")
        theirs = http.post("/dms/notice/delivery/list", json={}).json()["Deliveries"]
    assert {one["State"] for one in theirs} == {"waiting"}
    site.ask("/dms/user/disable", Name="slow")


def test_an_open_page_shows_a_new_notice_and_the_outcome_of_a_test(
    site: Site, window: Visitor, hooks: WebhookReceiver
) -> None:
    site.ask("/dms/notice/read")
    page = window.open("/notices/channels/")
    page.get_by_label("Name", exact=True).fill("ci")
    page.get_by_label("Address", exact=True).fill(hooks.url)
    page.get_by_role("button", name="Add channel").click()
    secret = page.locator("#secret").inner_text()
    page.get_by_role("button", name="Test ci").click()
    expect(page.locator("#channel-of-ci")).to_contain_text("Delivered")
    assert hooks.got[0].verified(secret)

    site.cli("run", "--detach", "--name", "doomed", "--cpu", "0.1", "dms.local/base:1", "false")
    expect(page.locator(".bell-count")).to_have_text("1")
    page.locator("#bell summary").click()
    notice = page.locator("#bell").get_by_role("button", name="doomed")
    expect(notice).to_be_visible()
    assert window.violations() == []
    notice.click()
    expect(page.locator("#deployment-head")).to_contain_text("doomed")
    expect(page.locator(".bell-count")).to_have_count(0)


def test_only_unwatched_runs_send_notices(site: Site, hooks: WebhookReceiver) -> None:
    secret = site.ask(f"{CHANNEL}/add", Name="ci", SecretURL=hooks.url)["Secret"]
    job = ("--cpu", "0.1", "dms.local/base:1", "false")
    assert site.cli("run", "--name", "attached", *job, check=False).returncode == 1
    site.cli("run", "--detach", "--name", "unwatched", *job)
    wait_for(lambda: hooks.got, timeout_s=60, what="the notice")
    (notice,) = (request.verified(secret) for request in hooks.got)
    assert notice["type"] == "failed" and "unwatched" in notice["data"]["title"]
