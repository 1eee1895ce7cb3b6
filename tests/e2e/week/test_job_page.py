"""A browser watches the example train on a friend's PC, while its owner plays and while it restarts."""

import os
import re
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from dmsweb.client import Client
from tests.e2e.browser import Visitor, log_in, open_window, run_chromium
from tests.support.gpus.machines import GAME, RTX_3070_WITH_SCREEN
from tests.support.homes import TIMEOUT_S, Homes, open_terminal, pool_homes
from tests.support.live.timers import SHORT_TIMERS
from tests.support.live.training import EXAMPLE, Training, copy_image, install_card, read_readme_command
from tests.support.site import Site

pytestmark = pytest.mark.timeout(1_500)
# The cards that ask another site are fetched every 15 s.
LIVE_TIMEOUT_MS = TIMEOUT_S * 1000


@pytest.fixture
def homes() -> Iterator[Homes]:
    with pool_homes(1, SHORT_TIMERS) as homes:
        copy_image(homes.lenders[0])
        yield homes


def find_card(page: Page, title: str) -> Locator:
    return page.get_by_role("region", name=title, exact=True)


def expect_text(locator: Locator, pattern: str) -> None:
    expect(locator).to_contain_text(re.compile(pattern), timeout=LIVE_TIMEOUT_MS, use_inner_text=True)


def list_console_errors(window: Visitor) -> list[str]:
    """A test-bed serves plain HTTP, for which browsers ignore one header."""
    return [error for error in window.complaints if "Cross-Origin-Opener-Policy" not in error]


def read_start_time(page: Page) -> str | None:
    return page.locator("#deployment-head li", has_text="Started").locator("time").get_attribute("datetime")


def expect_running_job(page: Page, lender_name: str) -> None:
    head = page.locator("#deployment-head")
    expect_text(head, rf"Running[\s\S]*python train\.py[\s\S]*{lender_name}.*RTX 3070[\s\S]*Started")
    expect_text(find_card(page, "Training"), r"[\d,]+ of 20,000")
    expect_text(find_card(page, "Metrics"), r"metrics\.csv[\s\S]*loss\s+\d[\s\S]*accuracy\s+0\.\d")
    expect(find_card(page, "Metrics").locator("canvas")).to_have_count(2)
    expect_text(find_card(page, "Results"), r"checkpoint\.pt[\s\S]*Copy on your site\s+from")
    expect_text(find_card(page, "Use"), r"% busy[\s\S]*Memory\s+\d")
    expect_text(find_card(page, "Where it ran"), rf"{lender_name}[\s\S]*Running: \d")
    expect_text(find_card(page, "Logs"), r"step \d+: loss")
    expect_text(find_card(page, "Activity"), "started")


def check_all_screens(browser: Browser, site: Site, login: str, job_id: str, lender_name: str) -> None:
    for width, theme in [(1440, "light"), (1440, "dark"), (390, "light"), (390, "dark")]:
        with open_window(browser, site, width=width, theme=theme, state=login) as window:
            expect_running_job(window.open(f"/deployments/{job_id}/"), lender_name)
            assert (window.violations(), list_console_errors(window)) == ([], [])
            assert window.overflow() <= 0
            if folder := os.environ.get("DMS_PICTURES"):
                window.page.screenshot(path=Path(folder) / f"job-{width}-{theme}.png", full_page=True)


def test_page_follows_a_training_through_an_eviction_and_a_restart_of_its_lender(
    homes: Homes, tmp_path: Path
) -> None:
    site, (lender,) = homes.laptop.site, homes.lenders
    card, project = install_card(lender, tmp_path / "gpus"), shutil.copytree(EXAMPLE, tmp_path / "project")
    with open_terminal(homes.laptop, project, *read_readme_command()) as terminal:
        job_id = homes.wait_for_job()
        training = Training(homes, job_id, homes.wait_for_attempt(job_id))
        terminal.wait_for_output("accuracy")
        terminal.close()

    with run_chromium() as browser, open_window(browser, site) as window:
        login = log_in(window)
        page = window.open(f"/deployments/{job_id}/")  # it is never loaded again
        periods = find_card(page, "Where it ran")
        expect_running_job(page, lender.name)
        start_time = read_start_time(page)

        with training.expect_resume():
            card.change_card(0, processes=(replace(GAME, pid=os.getpid()),))
            expect_text(page.locator("#reasons"), "uses its GPU")
            expect_text(periods, r"Its owner used the machine: \d")
            card.change_card(0, processes=RTX_3070_WITH_SCREEN.processes)
        expect_running_job(page, lender.name)

        homes.wait_for_copy()
        with training.expect_resume():
            lender.shut_down()
            expect_text(periods, r"No contact with the machine: \d")
            expect_text(find_card(page, "Training"), "as the program reported")
            expect_text(find_card(page, "Results"), "last saved files")
            with open_window(browser, site, state=login) as newcomer:
                offline_page = newcomer.open(f"/deployments/{job_id}/")
                expect_text(find_card(offline_page, "Metrics"), r"loss\s+\d")
                assert newcomer.violations() == []
            lender.boot()
        expect_text(periods, r"The machine was off: \d")  # only the lender can tell
        expect_running_job(page, lender.name)
        assert read_start_time(page) == start_time
        check_all_screens(browser, site, login, job_id, lender.name)

        training.attempt.let_finish()
        expect_text(page.locator("#deployment-head"), "Finished")
        expect_text(find_card(page, "Training"), "20,000 of 20,000")
        expect_text(find_card(page, "Results"), r"model\.pt")
        with page.expect_download() as download:
            page.get_by_role("link", name="Download results").click()
        assert b"model.pt" in download.value.path().read_bytes()
        assert list_console_errors(window) == []

    job = Client(home=site.home).get(job_id)
    states = [period["state"] for period in job.periods()["periods"] if period["state"] != "waiting"]
    assert (job.command, states) == (
        "python train.py",
        ["running", "evicted", "running", "machine_off", "running"],
    )
    assert re.search(
        r"command: python train\.py[\s\S]*its owner used the machine", site.cli("show", job_id).stdout
    )
