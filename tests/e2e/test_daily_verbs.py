"""The verbs that people know from Compose, typed in the folder of a project."""

import json
import os
import subprocess
import sys
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from dmsweb.launch.bytecode import PACKAGES
from tests.support.live.operations import deploy, make_ensemble, wait_for_status
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site

COMPOSE = """
x-small: &small
  image: dms.local/base:1
  init: true
  cpus: 0.05
  mem_limit: 32m
services:
  db:
    <<: *small
    command: [sh, -c, "cd /data; echo start >> starts; echo db start $$(wc -l < starts); exec httpd -f -p 5000"]
    healthcheck: {test: [CMD, wget, -qO-, "http://127.0.0.1:5000/starts"], interval: 1s}
    volumes: ["data:/data", "shared:/shared", "theirs:/theirs"]
  web:
    <<: *small
    environment: {GREETING: "${GREETING:-one}"}
    command: [sh, -c, "echo web $$GREETING; exec sleep 1000"]
    depends_on: {db: {condition: service_healthy}}
  migrate:
    <<: *small
    profiles: [tools]
    environment: {STEP: first, KEY: "${secret:DAILY_KEY}"}
    command: [cat, /data/starts]
    volumes: ["data:/data", "notes:/notes"]
    depends_on: [db]
volumes: {data: , notes: , shared: {name: daily-shared}, theirs: {external: true, name: daily-theirs}}
"""


@dataclass
class Project:
    site: Site
    folder: Path

    def dms(self, *words: str, code: int = 0, stdin: str = "", **variables: str) -> str:
        site = replace(self.site, environment={**self.site.environment, **variables})
        done = site.cli(*words, check=False, stdin=stdin, folder=self.folder, timeout_s=300)
        assert done.returncode == code, (words, done.stdout, done.stderr)
        return done.stdout + done.stderr if code else done.stdout

    def rows(self) -> dict[str, dict[str, Any]]:
        key = self.site.read("/deployments/daily/")["id"]
        return {row["name"]: row for row in self.site.read("/allocations/", deployment=key)["items"]}

    def settled(self) -> dict[str, dict[str, Any]]:
        def up() -> bool:
            running = self.site.read("/deployments/daily/")["status"] == "Running"
            return running and all(row["up_at"] and not row["restart_why"] for row in self.rows().values())

        wait_for(up, timeout_s=180, what="all services")
        return self.rows()


@pytest.fixture(scope="module")
def project(site: Site, tmp_path_factory: pytest.TempPathFactory) -> Project:
    require("docker")
    made = Project(site, tmp_path_factory.mktemp("projects") / "Daily")
    made.folder.mkdir()
    (made.folder / "compose.yaml").write_text(COMPOSE)
    site.cli("secrets", "set", "DAILY_KEY", stdin="sesame-opens-it")
    site.cli("volumes", "create", "daily-theirs")
    made.dms("deploy", "--wait")
    return made


def test_ps_show_and_exec_take_the_project_from_the_folder(project: Project) -> None:
    assert [line.split()[0] for line in project.dms("ps").splitlines()] == ["daily", "service", "db", "web"]
    assert [row["name"] for row in json.loads(project.dms("ps", "web", "--json"))["allocations"]] == ["web"]
    assert project.dms("show").startswith("daily  Running")
    assert project.dms("exec", "web", "--", "sh", "-c", "echo $GREETING") == "one\n"
    assert "deployment wep not found" in project.dms("ps", "wep", code=1)


# Runs a verb, and then prints the modules that it has loaded.
LOADING = """
import sys
before = set(sys.modules)
from dmsweb.cli.main import run
assert run(sys.argv[1:]) == 0
print("\\n", *(name for name in sys.modules.keys() - before if hasattr(sys.modules[name], "__file__")))
"""
# urllib3 and `traceback` load these if they are installed.
OPTIONAL = {"brotli", "_brotli", "backports", "_missing_stdlib_info"}


@pytest.mark.parametrize(
    ("line", "libraries"),
    [
        *((line, set()) for line in ("ps", "show daily", "logs daily")),
        ("exec daily web true", {"websockets"}),
    ],
)
def test_everyday_command_imports_only_the_libraries_it_needs(
    project: Project, tmp_path: Path, line: str, libraries: set[str]
) -> None:
    """Loading is most of a verb's time, which the bench `nomad` measures."""
    environment = {**os.environ, **project.site.environment, "DMS_HOME": str(project.site.home)}
    command = [sys.executable, "-c", LOADING, *line.split()]
    done = subprocess.run(command, cwd=tmp_path, env=environment, input=b"", capture_output=True, timeout=60)
    assert done.returncode == 0, done.stderr
    modules = done.stdout.decode().splitlines()[-1].split()
    packages = {name.partition(".")[0] for name in modules}
    assert packages - {*sys.stdlib_module_names, *PACKAGES, *OPTIONAL} == {"click", "urllib3", *libraries}
    assert ("asyncio" in packages) == ("websockets" in libraries)


def test_logs_of_all_services_are_merged_by_time_and_a_single_log_has_no_prefix(project: Project) -> None:
    assert project.dms("logs") == "db  | db start 1\nweb | web one\n"
    assert project.dms("logs", "daily") == "== node1.db\ndb start 1\n== node1.web\nweb one\n"
    assert project.dms("logs", "web") == project.dms("logs", "daily", "web") == "web one\n"
    answers = json.loads(project.dms("logs", "--json"))["Allocations"]
    assert [one["Stdout"] for one in answers.values()] == ["db start 1\n", "web one\n"]


def test_one_off_inherits_its_services_settings_and_leaves_the_deployment_unchanged(project: Project) -> None:
    before = project.settled()
    assert project.dms("run", "--service", "migrate", "--rm") == "start\n"
    script = "wget -qO- http://db:5000/starts; echo $STEP $KEY; cat; echo kept > /notes/n; exit 7"
    words = ("run", "--service", "migrate", "-e", "STEP=${second}", "--", "sh", "-c", script)
    assert project.dms(*words, code=7, stdin="fed\n").startswith("start\n${second} sesame-opens-it\nfed\n")
    assert [(row["instance"], row["attempt"], row["version"]) for row in project.rows().values()] == [
        (row["instance"], row["attempt"], 1) for row in before.values()
    ]


def test_other_user_cannot_join_the_network_of_a_deployment(project: Project) -> None:
    site = project.site
    site.cli("people", "add", "intruder", "--role", "deployer")
    token = site.json("people", "token", "intruder")["token"]
    tree = make_ensemble("wget -qO- http://db:5000/starts", kind="task")
    (spec,) = tree["allocations"].values()
    spec["execution"]["deployment_network"] = site.read("/deployments/daily/")["id"]
    done = site.cli(
        "--url",
        site.url,
        "--token",
        token,
        "deploy",
        "-f",
        "-",
        "--wait",
        stdin=json.dumps(tree),
        check=False,
    )
    assert done.returncode == 1
    assert "its owner has no deployment" in done.stdout


def test_deleting_with_volumes_spares_external_ones_and_those_of_others(project: Project) -> None:
    site = project.site
    tree = make_ensemble("true", kind="task")
    (spec,) = tree["allocations"].values()
    spec["volume"] = [{"type": "local", "src": "daily-shared", "mount_destination": "/s"}]
    wait_for_status(site, deploy(site, tree, Name="neighbour"), "Completed")

    def volumes() -> set[str]:
        return {one["Name"] for one in site.ask("/dms/node/volume/list")["Volumes"] if "daily" in one["Name"]}

    assert "only a Completed or Failed" in project.dms("delete", "--volumes", code=1)
    assert "would be deleted with its files" in project.dms("delete", "--stop", "--volumes", "--dry-run")
    assert volumes() == {"daily_data", "daily_notes", "daily-shared", "daily-theirs"}
    said = project.dms("delete", "--stop", "--volumes")
    fates = {line.split()[2]: line.partition(") ")[2] for line in said.splitlines() if "the volume" in line}
    assert fates["daily_data"] == fates["daily_notes"] == "is deleted with its files"
    assert fates["daily-theirs"] == "stays: it is external"
    assert fates["daily-shared"].startswith("stays: neighbour (")
    assert volumes() == {"daily-shared", "daily-theirs"}
    assert not site.read("/deployments/", search="daily")["items"]
