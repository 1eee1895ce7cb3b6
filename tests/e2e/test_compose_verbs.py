"""What has the name of a verb of Compose does what Compose does."""

from contextlib import chdir
from pathlib import Path

import pytest

from tests.support.site import Site

COMPOSE = """
x-small: &small {image: "dms.local/base:1", init: true, cpus: 0.05, mem_limit: 32m, network_mode: none}
services:
  db:
    <<: *small
    command: sleep 900
    volumes: ["rows:/rows", "./uploads:/uploads", "./app.conf:/app.conf:ro"]
  debug: {<<: *small, command: sleep 900, profiles: [tools]}
volumes: {rows: {}}
"""
ORDERED = """
x-small: &small {image: "dms.local/base:1", init: true, cpus: 0.05, mem_limit: 32m, volumes: ["data:/d"]}
services:
  db:
    <<: *small
    command: sh -c 'sleep 3; touch /d/ready; exec sleep 900'
    healthcheck: {test: "test -e /d/ready", interval: 1s, retries: 60}
  migrate: {<<: *small, command: "true", depends_on: {db: {condition: service_healthy}}}
  web:
    <<: *small
    command: sh -c 'ls /d/ready > /d/found 2>&1; exec sleep 900'
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: {}}
"""


@pytest.fixture
def compose(site: Site, tmp_path: Path, request: pytest.FixtureRequest):
    """Run `compose` in the folder of a project, which has the first word of the test's name."""
    (folder := tmp_path / request.node.name.split("_")[1] / "uploads").mkdir(parents=True)
    (folder.parent / "compose.yaml").write_text(COMPOSE)
    (folder.parent / "app.conf").write_text("old")
    with chdir(folder.parent):
        yield lambda *words: site.cli("compose", *words)


def running(site: Site, name: str) -> set[str]:
    return {row["name"] for row in site.json("ps", name)["allocations"]}


def test_down_with_volumes_spares_a_folder_of_the_project(compose) -> None:
    compose("up", "-d")
    compose("exec", "-T", "db", "touch", "/rows/row", "/uploads/photo")
    assert "the folder ./uploads" in compose("down", "-v").stdout
    compose("up", "-d")
    assert compose("exec", "-T", "db", "find", "/rows", "/uploads", "-type", "f").stdout == "/uploads/photo\n"
    assert "compose up -d brings your edits" in compose("restart").stderr


def test_up_starts_what_is_stopped_and_leaves_other_profiles_alone(site: Site, compose) -> None:
    compose("--profile", "tools", "up", "-d")
    site.cli("stop", "db", "--wait")
    compose("up", "-d")
    assert running(site, "up") == {"db", "debug"}
    site.cli("stop", "debug", "--wait")
    compose("up", "-d")
    assert running(site, "up") == {"db"}


def test_start_keeps_the_dependency_order_across_a_completed_task(site: Site, compose) -> None:
    Path("compose.yaml").write_text(ORDERED)
    compose("up", "-d")
    compose("exec", "-T", "web", "rm", "/d/ready")
    compose("stop", "--wait")
    compose("start", "--wait")
    assert compose("exec", "-T", "web", "cat", "/d/found").stdout == "/d/ready\n"
