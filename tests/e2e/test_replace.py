"""`deploy --replace` with real containers: what works is stopped only for a version that is ready to start."""

import re
from pathlib import Path

import pytest

from tests.support.live import operations
from tests.support.services import wait_for
from tests.support.site import Site

COMPOSE = """name: {name}
services:
  web:
    build: .
    init: true
    restart: always
    ports: ["80"]
    volumes: [data:/named, /unnamed]
    command: [sh, -c, "trap 'echo stop >> /named/log; exit' TERM; cat /version | tee -a /named/log /unnamed/log; sleep 600 & wait"]
volumes: {{data: {{}}}}
"""  # noqa: E501


class Project:
    def __init__(self, site: Site, folder: Path) -> None:
        self.site, self.folder, self.name = site, folder, folder.name[-12:].strip("_")
        (folder / "compose.yaml").write_text(COMPOSE.format(name=self.name))

    def deploy(self, step: str, *more: str) -> tuple[int, str, str]:
        """Deploy a version whose build runs `step`; return the exit code, the id, and what the command has said."""
        (self.folder / "Dockerfile").write_text(f"FROM {operations.IMAGE}\nRUN {step}\n")
        done = self.site.cli(
            "deploy", "-f", str(self.folder / "compose.yaml"), "--replace", "--yes", *more, check=False
        )
        found = re.search(r"^[0-9a-f]{64}$", done.stdout, re.MULTILINE)
        assert found, done.stderr
        return done.returncode, found[0], done.stdout + done.stderr

    def read(self, path: str) -> list[str]:
        return self.site.cli("exec", self.name, "web", "--", "cat", path).stdout.split()


@pytest.fixture
def project(site: Site, tmp_path: Path) -> Project:
    return Project(site, tmp_path)


def test_only_a_version_that_builds_takes_over_the_ports_and_volumes(site: Site, project: Project) -> None:
    _, old, _ = project.deploy("echo one > /version", "--wait")
    container, ports = operations.list_containers(old), operations.get_only_allocation(site, old)["ports"]

    code, _, said = project.deploy("echo a typing mistake; false", "--wait")
    assert (code, "a typing mistake" in said, f"({old[:8]}) keeps running" in said) == (1, True, True)
    assert "has not replaced it" in site.cli("show", project.name).stdout
    assert operations.list_containers(old) == container

    code, new, _ = project.deploy("echo two > /version", "--wait")
    assert (code, operations.get_only_allocation(site, new)["ports"]) == (0, ports)
    assert (project.read("/named/log"), project.read("/unnamed/log")) == (
        ["one", "stop", "two"],
        ["one", "two"],
    )
    wait_for(lambda: not operations.list_containers(old), what="the removal of the former container")

    site.cli("stop", project.name, "--wait")
    site.cli("start", old, "--wait")
    assert project.read("/unnamed/log") == ["one", "two", "one"]
    operations.shut_down(site, old)


def test_the_old_version_serves_while_the_new_one_builds_and_a_third_takes_over(
    site: Site, project: Project
) -> None:
    _, old, _ = project.deploy("echo one > /version", "--wait")
    _, second, _ = project.deploy("echo still $((6 * 7)); sleep 300")
    wait_for(
        lambda: "still 42" in site.cli("logs", second, check=False).stdout,
        timeout_s=60,
        what="the build's log",
    )
    assert "waits for the preparation of" in site.cli("plan", second).stdout
    assert site.cli("logs", project.name, "--tail", "1").stdout.split() == ["one"]

    pid = operations.kill_process(site, worker := operations.get_node_worker(site))
    operations.wait_for_replacement(site, worker, pid)
    code, third, _ = project.deploy("echo three > /version", "--wait")
    assert (code, project.read("/named/log")) == (0, ["one", "stop", "three"])
    assert [operations.get_deployment_info(site, key)["Outcome"] for key in (old, second)] == [
        "stopped",
        "cancelled",
    ]
    operations.shut_down(site, third)
