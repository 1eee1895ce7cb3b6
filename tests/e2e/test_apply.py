"""`apply`, `history`, `rollback`, `promote` and `cancel` on a compose project, with real containers."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.live import operations
from tests.support.services import wait_for
from tests.support.site import Site

SERVES = "echo $$GREETING > /tmp/index.html; exec httpd -f -p 8000 -h /tmp"
SMALL = {"resources": {"limits": {"cpus": "0.1", "memory": "64M"}}}
NEVER_HEALTHY = {"healthcheck": {"test": ["CMD", "false"], "interval": "1s", "retries": 2}}


class Project:
    """A database on a volume, and a web server that depends on it."""

    def __init__(self, site: Site, folder: Path) -> None:
        self.site, self.folder, self.name = site, folder, folder.name[-12:].strip("_")

    def apply(self, *options: str, greeting: str = "one", **web: Any) -> subprocess.CompletedProcess[str]:
        common = {"image": operations.IMAGE, "init": True, "restart": "always", "deploy": SMALL}
        database = {
            "command": ["sh", "-c", "echo start >> /data/starts; exec sleep 900"],
            "volumes": ["data:/data"],
        }
        server = {
            "command": ["sh", "-c", SERVES],
            "environment": {"GREETING": greeting},
            "depends_on": ["db"],
        }
        services = {"db": common | database, "web": common | server | web}
        file = self.folder / "compose.yaml"
        file.write_text(yaml.safe_dump({"name": self.name, "services": services, "volumes": {"data": {}}}))
        return self.site.cli("apply", "-f", str(file), *options, check=False, timeout_s=240)

    def read(self, service: str, path: str) -> list[str]:
        return self.site.cli("exec", self.name, service, "--", "cat", path).stdout.split()

    def executions(self) -> dict[str, str]:
        """Return the container of each service."""
        rows = operations.get_deployment_info(self.site, self.name)["Allocations"]
        return {row["name"].partition(".")[2]: row["execution_id"] for row in rows}

    def history(self) -> list[str]:
        return [one["state"] for one in self.site.json("history", self.name)["Versions"]]


@pytest.fixture
def project(site: Site, tmp_path: Path) -> Project:
    made = Project(site, tmp_path)
    assert (
        made.apply("--dry-run").stdout.splitlines()[0],
        site.read("/deployments/", name=made.name)["total"],
    ) == (
        f"{made.name} is new",
        0,
    )
    done = made.apply("--wait", "--note", "the first")
    assert done.returncode == 0, done.stderr
    return made


@pytest.mark.ci
def test_apply_replaces_only_changed_services_and_rollback_restores_them(
    site: Site, project: Project
) -> None:
    key, before = operations.get_deployment_info(site, project.name)["ID"], project.executions()
    assert "nothing has changed" in project.apply("--wait").stderr

    shown = project.apply("--dry-run", greeting="two").stdout
    assert "~ web changes\n    environment.GREETING: one -> two\n= db stays\n" in shown
    assert project.history() == ["up"]

    done = project.apply("--wait", "--note", "friendlier", greeting="two")
    assert (done.returncode, done.stdout) == (0, f"{project.name}  version 2 is up\n{key}\n"), done.stderr
    assert (project.read("web", "/tmp/index.html"), project.executions()["db"]) == (["two"], before["db"])
    stale = project.apply("--base", "1", greeting="three")
    assert (stale.returncode, "they differ in web (environment.GREETING)" in stale.stderr) == (1, True)

    back = site.cli("rollback", project.name, "--wait")
    assert "two -> one" in back.stderr
    assert "does not undo what was written to volumes" in back.stderr
    assert (project.read("web", "/tmp/index.html"), project.read("db", "/data/starts")) == (
        ["one"],
        ["start"],
    )
    listed = site.cli("history", project.name).stdout
    assert all(note in listed for note in ("the first", "friendlier", "back to version 1"))
    assert "= db, web stay" in site.cli("history", project.name, "1", "3").stdout
    assert "version 3;" in site.cli("show", project.name).stdout

    site.cli("stop", project.name, "--wait")
    done = project.apply("--wait", greeting="four")
    assert (done.returncode, project.read("web", "/tmp/index.html")) == (0, ["four"]), done.stderr
    assert project.read("db", "/data/starts") == ["start", "start"]
    operations.shut_down(site, key)


def test_every_bad_version_rolls_back_automatically_with_a_reason(site: Site, project: Project) -> None:
    (project.folder / "Dockerfile").write_text(
        f"FROM {operations.IMAGE}\nRUN echo a $((6 * 7))nd mistake; false\n"
    )
    bad: dict[str, dict[str, Any]] = {
        "gave up after 42": {"command": ["sh", "-c", "echo gave up after $$((6 * 7)); exit 3"]},
        "unhealthy": NEVER_HEALTHY,
        "dms.local/missing:1": {"image": "dms.local/missing:1", "pull_policy": "never"},
        "a 42nd mistake": {"build": "."},
        "it does not fit now": {"deploy": {"resources": {"reservations": {"memory": "900G"}}}},
    }
    before = project.executions()
    for words, web in bad.items():
        done = project.apply("--wait", **web)
        assert (done.returncode, "has failed, back at version 1: " in done.stdout) == (1, True), done
        assert words in done.stdout + done.stderr, done
        assert project.executions() == before
    assert project.history() == [*["failed"] * len(bad), "up"]
    assert operations.get_deployment_info(site, project.name)["Status"] == "Running"
    key = operations.get_deployment_info(site, project.name)["ID"]
    wait_for(lambda: len(operations.list_containers(key)) == 2, what="the removal of the failed containers")
    operations.shut_down(site, key)


def test_an_update_is_paused_promoted_superseded_and_cancelled(site: Site, project: Project) -> None:
    paused = project.apply("--wait", "--canary", "1", greeting="two")
    assert (paused.returncode, "version 2 is paused" in paused.stdout) == (0, True), paused
    assert "version 2 is up" in site.cli("promote", project.name, "--wait").stdout

    before = project.executions()
    slow = {"healthcheck": NEVER_HEALTHY["healthcheck"] | {"start_period": "10m"}}
    with ThreadPoolExecutor(1) as beside:
        waiting = beside.submit(project.apply, "--wait", greeting="three", **slow)
        wait_for(
            lambda: site.read(f"/deployments/{project.name}/")["update"], timeout_s=60, what="the update"
        )
        project.apply(greeting="four", **slow)
        superseded = waiting.result()
    assert (superseded.returncode, "version 3 is superseded" in superseded.stdout) == (1, True), superseded
    assert "update from version 2 to 4: Updating" in site.cli("show", project.name).stdout
    assert "back at version 2" in site.cli("cancel", project.name, "--wait").stdout
    assert (project.history()[:3], project.executions()) == (["cancelled", "superseded", "up"], before)
    assert "has no update to cancel" in site.cli("cancel", project.name, check=False).stderr
    assert project.executions() == before
