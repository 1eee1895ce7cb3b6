"""Schedules on a running site: from the command line and in a browser."""

from pathlib import Path
from typing import Any

from playwright.sync_api import expect

from tests.e2e.browser import Visitor
from tests.support.live.operations import (
    IMAGE,
)
from tests.support.live.page_checks import check_page_in_chosen_windows
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site

COMPOSE = """
name: tidy
x-dms: {schedule: "%s", time_zone: Europe/Berlin}
services:
  job: {image: %s, command: [cat, /note], volumes: ["./note:/note:ro"], cpus: 0.1, mem_limit: 64m}
"""


def runs_of(site: Site, name: str) -> list[dict[str, Any]]:
    """Return the runs of a schedule, the oldest first."""
    return site.ask("/dms/node/deployment/info/schedule", ID=name)["Runs"][::-1]


def finished(site: Site, name: str, count: int = 1) -> list[dict[str, Any]]:
    def enough() -> list[dict[str, Any]]:
        done = [run for run in runs_of(site, name) if run["State"] == "completed"]
        return done if len(done) >= count else []

    return wait_for(enough, timeout_s=120, what=f"{count} finished runs of {name}")


def test_apply_makes_and_changes_the_schedule_of_a_compose_file(site: Site, tmp_path: Path) -> None:
    require("docker")
    file = tmp_path / "compose.yaml"
    (tmp_path / "note").write_text("first")
    file.write_text(COMPOSE % ("0 3 * * *", IMAGE))
    assert "At 03:00 every day (Europe/Berlin)" in site.cli("apply", "-f", str(file)).stdout
    assert "tidy stays as it is" in site.cli("apply", "-f", str(file)).stdout
    (tmp_path / "note").write_text("second")
    file.write_text(COMPOSE % ("0 4 * * *", IMAGE))
    assert "schedule: 0 3 * * * -> 0 4 * * *" in site.cli("apply", "-f", str(file)).stdout
    site.cli("schedules", "run", "tidy")
    finished(site, "tidy")
    assert "second" in site.cli("logs", "tidy").stdout
    assert "Finished" in site.cli("schedules", "list").stdout
    assert site.cli("ls").stdout.count("tidy") == 1
    site.cli("schedules", "delete", "tidy")


def test_a_command_runs_on_a_schedule_beside_a_service_with_hours(site: Site, tmp_path: Path) -> None:
    require("docker")
    file = tmp_path / "compose.yaml"
    web = f"image: {IMAGE}, command: [sleep, '600'], init: true, environment: [WHO=web], cpus: 0.1, mem_limit: 64m"
    file.write_text(f"name: office\nx-dms: {{hours: '00:00-23:59'}}\nservices: {{web: {{{web}}}}}")
    site.cli("deploy", "-f", str(file), "--wait")
    assert "Daily 00:00-23:59 (UTC)" in site.cli("schedules", "show", "office").stdout
    site.cli("run", "--service", "web", "-f", str(file), "--every", "10s", "--", "sh", "-c", "echo as $WHO")
    [run, *_] = finished(site, "office-web")
    site.cli("schedules", "pause", "office-web")
    assert "as web" in site.cli("logs", run["EnsembleID"]).stdout
    site.cli("schedules", "delete", "office-web")
    site.cli("rm", "-f", "office")


def test_a_schedule_is_made_run_paused_and_deleted_in_the_browser(window: Visitor) -> None:
    require("docker")
    page = window.open("/")
    page.get_by_role("link", name="Schedules", exact=True).click()
    page.get_by_role("link", name="New schedule").click()
    page.locator("[name=field-image]").fill(IMAGE)
    page.locator("[name=field-name]").fill("report")
    page.locator("[name=field-command]").fill("echo done")
    page.get_by_label("Schedule", exact=True).fill("0 25 * * *")
    expect(page.locator("#when-words")).to_contain_text("bad hour")
    page.get_by_label("Schedule", exact=True).fill("30 2 * * mon")
    page.get_by_label("Time zone").fill("Europe/Berlin")
    expect(page.locator("#when-words")).to_contain_text("At 02:30 on Monday (Europe/Berlin)")
    check_page_in_chosen_windows(window, "schedules-form")
    page.get_by_role("button", name="Deploy", exact=True).click()

    expect(page.locator("#schedule-next li")).to_have_count(5)
    page.get_by_role("button", name="Run now").click()
    expect(page.locator("#schedule-runs")).to_contain_text("Finished", timeout=60_000)
    page.get_by_label("Schedule", exact=True).fill("every 1s")
    page.get_by_role("button", name="Save").click()
    expect(page.locator(".schedule-times")).to_contain_text("too often")
    assert "400" in window.complaints.pop()
    page.get_by_label("Schedule", exact=True).fill("every 7d")
    page.get_by_role("button", name="Save").click()
    check_page_in_chosen_windows(window, "schedule")
    page.get_by_role("button", name="Pause").click()
    expect(page.locator("#schedule-next")).to_contain_text("paused")
    page.locator("#schedule-runs a").first.click()
    page.get_by_role("link", name="Run of a schedule").click()
    own = page.url
    for name in ("schedules", "deployments"):
        window.open(f"/{name}/")
        expect(page.get_by_role("row").filter(has_text="report")).to_contain_text(["Finished"])
    page.goto(own)
    page.get_by_role("button", name="Delete", exact=True).click()
    page.get_by_role("button", name="Delete it").click()
    expect(page.get_by_role("heading", name="No schedules yet")).to_be_visible()
