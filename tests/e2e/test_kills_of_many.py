"""The worker's kills of `test_kills`, on a site with two web processes and two workers on PostgreSQL."""

import re
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from tests.e2e import test_kills
from tests.e2e.test_kills import live, services
from tests.support.live import operations
from tests.support.live.timers import QUICK_TIMERS
from tests.support.services import run_postgres
from tests.support.site import Site, running_site

__all__ = ["live", "services"]  # they use the `site` below

MANY = ("--web", "2", "--workers", "2")


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    counts = {"DMS_WEB_PROCESSES": "2", "DMS_WORKER_PROCESSES": "2"}
    with run_postgres() as url, running_site(QUICK_TIMERS | counts | {"DATABASE_URL": url}) as running:
        operations.onboard_when_free(running)
        yield running
        operations.remove_all_work(running)


def test_killed_worker_of_two_loses_nothing(live: Site, services: dict[str, str], tmp_path: Path) -> None:
    test_kills.test_a_killed_worker_is_replaced_and_loses_nothing(live, services, tmp_path)


def test_killed_worker_of_two_still_stops_all_allocations(live: Site) -> None:
    test_kills.test_worker_killed_while_stopping_many_allocations_still_stops_all(live)


def test_each_process_has_a_status_entry_and_its_own_log(site: Site) -> None:
    status = site.json("status")
    names = {one["name"] for one in status["processes"] if one["state"] == "running"}
    assert status["ready"] and names >= {"web", "web-2", "worker", "worker-2"}
    assert '"process": "worker-2"' in site.log("worker-2") and '"process": "web-2"' in site.log("web-2")


def test_different_process_counts_are_refused_while_the_site_runs(site: Site) -> None:
    assert "already running" in site.up(*MANY).stdout
    refused = site.up("--web", "3", check=False)
    assert refused.returncode and "is 2, not 3" in refused.stderr


def test_either_web_process_serves_alone_and_reports_shared_counters(site: Site) -> None:
    def counted() -> float:
        headers = {"Authorization": f"Bearer {site.token}"}
        text = httpx.get(f"{site.url}/metrics", headers=headers, timeout=60, trust_env=False).text
        return sum(
            map(float, re.findall(r'dms_invocations_total\{behavior="/public/status".*\} (\S+)', text))
        )

    before = counted()
    for name in ("web", "web-2"):
        with operations.pause_process(site, name):
            site.ask("/public/status")
    assert counted() == before + 2
    operations.wait_for_replacement(site, "web-2", operations.kill_process(site, "web-2"))
