"""A service's life on the command line: it is updated, rolled back, stopped, started and scaled.

The tests share one compose project, and each leaves it running.
"""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from tests.support.live import operations
from tests.support.services import wait_for

NAME = "life"
SERVES = "echo $$GREETING > /tmp/index.html; exec httpd -f -p 8000 -h /tmp"
COUNTS_STARTS = "echo . >> /data/starts; echo start $$(wc -l < /data/starts); exec sleep 900"
SMALL = {"resources": {"limits": {"cpus": "0.1", "memory": "64M"}}}
NEVER_HEALTHY = {"test": ["CMD", "false"], "interval": "1s", "retries": 2}


class Project:
    """A database with a volume and a public port, and a web server that depends on it."""

    def __init__(self, site, folder):
        self.site, self.folder = site, folder

    def apply(self, *options, greeting="one", **web):
        common = {"image": operations.IMAGE, "init": True, "restart": "always", "deploy": SMALL}
        database = {"command": ["sh", "-c", COUNTS_STARTS], "volumes": ["data:/data"], "ports": ["80"]}
        server = {"command": ["sh", "-c", SERVES], "environment": {"GREETING": greeting}}
        services = {"db": common | database, "web": common | server | {"depends_on": ["db"]} | web}
        file = self.folder / "compose.yaml"
        file.write_text(yaml.safe_dump({"name": NAME, "services": services, "volumes": {"data": {}}}))
        return self.site.cli("apply", "-f", str(file), *options, check=False, timeout_s=240)

    def get_info(self):
        return operations.get_deployment_info(self.site, NAME)

    def read_column(self, column):
        return {row["name"].partition(".")[2]: row[column] for row in self.get_info()["Allocations"]}

    def read_greeting(self):
        return self.site.cli("exec", NAME, "web", "--", "cat", "/tmp/index.html").stdout.strip()

    def list_version_states(self):
        """Return the states, newest first."""
        return [version["state"] for version in self.site.json("history", NAME)["Versions"]]


@pytest.fixture(scope="module")
def project(site, tmp_path_factory):
    project = Project(site, tmp_path_factory.mktemp(NAME))
    assert project.apply("--dry-run").stdout.splitlines()[0] == f"{NAME} is new"
    assert site.read("/deployments/", name=NAME)["total"] == 0
    done = project.apply("--wait", "--note", "the first")
    assert done.returncode == 0, done.stderr
    return project


@pytest.mark.ci
def test_apply_replaces_only_the_changed_service_and_rollback_restores_it(site, project):
    key, database = project.get_info()["ID"], project.read_column("execution_id")["db"]
    assert "nothing has changed" in project.apply("--wait").stderr
    preview = project.apply("--dry-run", greeting="two").stdout
    assert "~ web changes\n    environment.GREETING: one -> two\n= db stays\n" in preview

    done = project.apply("--wait", "--note", "friendlier", greeting="two")
    assert (done.returncode, done.stdout.splitlines()[:2]) == (0, [f"{NAME}  version 2 is up", key]), done
    assert project.read_greeting() == "two"
    stale = project.apply("--base", "1", greeting="three")
    assert stale.returncode == 1 and "they differ in web (environment.GREETING)" in stale.stderr

    warning = site.cli("rollback", NAME, "--wait").stderr
    assert "two -> one" in warning and "does not undo what was written to volumes" in warning
    assert (project.read_greeting(), project.read_column("execution_id")["db"]) == ("one", database)
    history = site.cli("history", NAME).stdout
    assert all(note in history for note in ("the first", "friendlier", "back to version 1"))
    assert "= db, web stay" in site.cli("history", NAME, "1", "3").stdout


@pytest.mark.ci
def test_stopped_service_starts_again_with_its_volume_and_port(site, project):
    before = [project.read_column(column) for column in ("id", "ports")]
    site.cli("stop", NAME, "--wait")
    assert project.get_info()["Outcome"] == "stopped"

    site.cli("start", NAME, "--wait")
    assert [project.read_column(column) for column in ("id", "ports")] == before
    wait_for(lambda: "start 2" in site.cli("logs", NAME, "db").stdout, what="the second start")
    assert "start 1" in site.cli("logs", NAME, "db", "--attempt", "1").stdout
    assert "nothing of it has ended" in site.cli("start", NAME).stdout


@pytest.mark.parametrize(
    ("reason", "web"),
    [
        ("gave up after 42", {"command": ["sh", "-c", "echo gave up after $$((6 * 7)); exit 3"]}),
        ("a 42nd mistake", {"build": "."}),
        ("it does not fit now", {"deploy": {"resources": {"reservations": {"memory": "900G"}}}}),
    ],
    ids=["crashes", "does not build", "is too large"],
)
def test_bad_version_rolls_back_with_its_reason(project, docker_client, reason, web):
    dockerfile = f"FROM {operations.IMAGE}\nRUN echo a $((6 * 7))nd mistake; false\n"
    (project.folder / "Dockerfile").write_text(dockerfile)
    before = project.read_column("execution_id")

    done = project.apply("--wait", **web)

    assert done.returncode == 1 and "has failed, back at version " in done.stdout, done
    assert reason in done.stdout + done.stderr, done
    info = project.get_info()
    assert (info["Status"], project.read_column("execution_id")) == ("Running", before)
    # An ended container of Compose stays until the node's next comparison.
    running = {"label": f"dms.deployment={info['ID']}", "status": "running"}
    wait_for(lambda: len(docker_client.api.containers(filters=running)) == 2, what="the end of its container")


def test_canary_waits_for_promote(site, project):
    paused = project.apply("--wait", "--canary", "1", greeting="two")
    assert paused.returncode == 0 and " is paused" in paused.stdout, paused
    assert " is up" in site.cli("promote", NAME, "--wait").stdout
    assert project.read_greeting() == "two"


def test_update_is_superseded_and_its_successor_is_cancelled(site, project):
    before, slow = project.read_column("execution_id"), NEVER_HEALTHY | {"start_period": "10m"}
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(project.apply, "--wait", greeting="three", healthcheck=slow)
        wait_for(lambda: site.read(f"/deployments/{NAME}/")["update"], timeout_s=60, what="the update")
        project.apply(greeting="four", healthcheck=slow)
    superseded = waiting.result()
    assert superseded.returncode == 1 and " is superseded" in superseded.stdout, superseded
    assert re.search(r"update from version \d to \d: Updating", site.cli("show", NAME).stdout)

    assert "back at version " in site.cli("cancel", NAME, "--wait").stdout
    assert project.list_version_states()[:3] == ["cancelled", "superseded", "up"]
    assert "has no update to cancel" in site.cli("cancel", NAME, check=False).stderr
    assert project.read_column("execution_id") == before


def test_scale_adds_a_replica(site, project):
    site.cli("deployments", "scale", NAME, "web=2", "--wait")
    assert list(project.read_column("status").values()) == ["running"] * 3
