"""A real site tells a webhook of what happens to real containers, and stays quiet about what their owner watches."""

import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import expect

from tests.e2e.browser import Visitor
from tests.support.live import operations
from tests.support.receivers import HOST, WebhookReceiver
from tests.support.services import wait_for
from tests.support.site import Site, running_site

pytestmark = pytest.mark.timeout(900)
QUICK = {
    "DMS_DOWNLOAD_HOSTS": HOST,
    "DMS_ONBOARD_MIN_PERCENT": "1",
    "DMS_NOTICE_RETRY_S": "1",
    "DMS_NOTICE_RETRY_MAX_S": "4",
    "DMS_GRANTS_LOOK_S": "3",
}
SMALL = ("--cpu", "0.05", "--ram", "64MiB", "--disk", "64MiB")


@dataclass
class Listener:
    """The admin's webhook."""

    hooks: WebhookReceiver
    secret: str
    # The library refuses a signature after five minutes, so each request is verified once, when it is new.
    verified: list = field(default_factory=list)

    def about(self, name: str) -> list[str]:
        """Return the kinds of the notices whose title has this word. A repeat counts once."""
        self.verified += [(got.id, got.verified(self.secret)) for got in self.hooks.got[len(self.verified) :]]
        documents = dict(self.verified).values()
        return [one["type"] for one in documents if name in one["data"]["title"].split()]

    def hears(self, name: str, *kinds: str) -> None:
        """Wait for notices of these kinds, and no others."""
        wait_for(lambda: len(self.about(name)) >= len(kinds), timeout_s=240, what=f"{kinds} of {name}")
        assert self.about(name) == list(kinds)


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with running_site(QUICK) as running:
        operations.onboard_when_free(running)
        yield running
        operations.remove_all_work(running)


@pytest.fixture(scope="module")
def listener(site: Site) -> Iterator[Listener]:
    with WebhookReceiver() as hooks:
        yield Listener(hooks, site.ask("/dms/notice/channel/add", Name="hook", SecretURL=hooks.url)["Secret"])


def named(name: str, command: str) -> dict[str, Any]:
    return operations.make_ensemble(command, kind="task") | {"metadata": {"name": name}}


def test_only_unwatched_runs_send_notices(
    site: Site, listener: Listener, window: Visitor, tmp_path: Path
) -> None:
    done = site.cli("run", "--name", "attached", *SMALL, operations.IMAGE, "sh", "-c", "exit 3", check=False)
    assert done.returncode == 3, done.stderr
    file = tmp_path / "waited.yaml"
    file.write_text(json.dumps({"version": "V1"} | named("waited", "true")))
    site.cli("deploy", "-f", str(file), "--wait")

    shown = operations.deploy(site, named("shown", "until [ -e /tmp/go ]; do sleep 0.2; done; exit 4"))
    operations.wait_for_status(site, shown, "Running")
    page = window.open(f"/deployments/{shown}/logs/")
    page.wait_for_selector("html[data-live=on]")
    site.cli("exec", shown, "one", "--", "touch", "/tmp/go", check=False)
    expect(page.get_by_text("Failed").first).to_be_visible(timeout=60_000)

    operations.deploy(site, named("good", "true"))
    operations.deploy(site, named("bad", "exit 5"))
    listener.hears("good", "ended")
    listener.hears("bad", "failed")
    assert [listener.about(name) for name in ("attached", "waited", "shown")] == [[], [], []]


def test_end_notice_is_delivered_after_site_and_receiver_were_down(site: Site, listener: Listener) -> None:
    listener.hooks.down()
    operations.wait_for_status(site, operations.deploy(site, named("night", "exit 1")), "Failed")
    operations.kill_process(site, operations.get_node_worker(site))
    site.cli("down")
    site.up()
    wait_for(
        lambda: any(
            one["State"] == "waiting" and one["Tries"]
            for one in site.ask("/dms/notice/delivery/list")["Deliveries"]
        ),
        timeout_s=120,
        what="a try",
    )
    listener.hooks.up()
    listener.hears("night", "failed")


def test_operator_is_notified_of_an_expiring_grant(site: Site, listener: Listener) -> None:
    site.ask("/dms/user/add", Name="bob", Role="deployer")
    site.cli("cap", "grant", "bob", "/public", "--expiry", "60s")
    listener.hears("bob", "expiring")
