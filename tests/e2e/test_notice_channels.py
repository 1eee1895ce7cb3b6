"""Channels on a running site: the command line, and a webhook's deliveries."""

from collections.abc import Iterator

import pytest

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


def test_only_unwatched_runs_send_notices(site: Site, hooks: WebhookReceiver) -> None:
    secret = site.ask(f"{CHANNEL}/add", Name="ci", SecretURL=hooks.url)["Secret"]
    job = ("--cpu", "0.1", "dms.local/base:1", "false")
    assert site.cli("run", "--name", "attached", *job, check=False).returncode == 1
    site.cli("run", "--detach", "--name", "unwatched", *job)
    wait_for(lambda: hooks.got, timeout_s=60, what="the notice")
    (notice,) = (request.verified(secret) for request in hooks.got)
    assert notice["type"] == "failed" and "unwatched" in notice["data"]["title"]
