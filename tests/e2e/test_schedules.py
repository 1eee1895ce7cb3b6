"""Schedules on a running site, from the command line."""

from pathlib import Path
from typing import Any

from tests.support.live.operations import (
    IMAGE,
)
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
