"""What running work uses, as people see it in `stats` and in the charts, and what else is on the machine."""

import json
import os
import re
from typing import Any

import docker
from playwright.sync_api import Browser, expect

from tests.e2e.browser import log_in, open_window
from tests.support.live.operations import (
    IMAGE,
    PATIENCE_S,
    deploy,
    make_ensemble,
    shut_down,
    wait_for_status,
)
from tests.support.services import wait_for
from tests.support.site import Site, running_site
from workers.images import base

BUSY = "while :; do :; done"


def test_stats_command_prints_once_and_in_watch_mode(site: Site) -> None:
    key = deploy(site, make_ensemble(BUSY))
    wait_for_status(site, key, "Running")

    def measured() -> dict[str, Any] | None:
        (one,) = site.json("stats", key)["Allocations"]
        return one if one["cpu_percent"] is not None else None

    one = wait_for(measured, timeout_s=30, what="two samples")
    assert isinstance(one, dict)
    # 0.05 of a core was granted: less on a busy machine, more by no more than a period of the limit.
    assert 0 < one["cpu_percent"] < 15
    assert one["ram_limit_bytes"] == 64 << 20
    assert "here.one" in site.cli("stats").stdout
    shutdown = site.cli("stop", key)
    assert "stopping" in shutdown.stdout
    # It goes on with every sample, and ends when nothing is left that could run.
    lines = site.cli("stats", key, "--watch", "--json").stdout.splitlines()
    assert json.loads(lines[-1])["Allocations"][0]["status"] != "pending"
    wait_for_status(site, key, "Completed")


def test_the_charts_show_up_and_change_live(site: Site, browser: Browser) -> None:
    key = deploy(site, make_ensemble(f"trap exit TERM; {BUSY}"))
    wait_for_status(site, key, "Running")
    with open_window(browser, site) as window:
        state = log_in(window)
        page = window.open(f"/deployments/{key}/usage/")
        page.evaluate("window.stayed = true")
        # Drawn anew is only what is seen; on the first look there may be a single sample.
        page.locator("#stats-charts").scroll_into_view_if_needed()
        expect(page.locator("#chart-cpu canvas")).to_be_visible()
        expect(page.locator("#chart-cpu")).to_have_attribute("aria-label", re.compile("granted 100 %"))
        newest = page.locator("#stats-charts").get_attribute("data-newest")
        later = "at => document.getElementById('stats-charts').dataset.newest > at"
        page.wait_for_function(later, arg=newest)
        expect(page.locator("#stats-now")).to_contain_text("of 64 MiB")
        assert page.evaluate("window.stayed") is True
        page.get_by_label("Time of the charts").select_option("day")
        expect(page.locator("#chart-memory")).to_have_attribute("aria-label", re.compile("last day"))
        assert window.violations() == []
        assert window.complaints == []
    with open_window(browser, site, width=390, theme="dark", state=state) as narrow:
        held = []

        def answer_one_request_late(route):
            held.append(route)
            if len(held) > 1:
                held.pop(0).continue_()

        narrow.page.route(re.compile(r"/stats/\?"), answer_one_request_late)
        page = narrow.open(f"/deployments/{key}/usage/")
        page.locator("#stats-charts").scroll_into_view_if_needed()
        expect(page.locator("#chart-memory canvas")).to_be_visible()
        assert narrow.violations() == []
        assert narrow.overflow() <= 0
    shut_down(site, key)


def test_worker_lists_an_external_container(docker_client: docker.DockerClient) -> None:
    name = f"stranger-of-e2e-{os.getpid()}"
    base.ensure_base_image(docker_client.api, timeout_s=PATIENCE_S)
    with running_site({"DMS_FOREIGN_CHECK_S": "1"}) as site:
        container = docker_client.containers.run(IMAGE, ["sleep", "1000"], detach=True, name=name)
        try:

            def find_rows() -> list[dict[str, Any]]:
                rows = site.ask("/dms/node/container/list")["Containers"]
                return [row for row in rows if row["Name"] == name and row["Running"]]

            (row,) = wait_for(find_rows, timeout_s=30, what="the external container")
            assert (row["ReadOnly"], row["Image"]) == (True, IMAGE)
        finally:
            container.remove(force=True)
