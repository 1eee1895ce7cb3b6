"""Compose files on a real site: the shop example, the engine's socket, and what `down -v` deletes."""

import json
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.support.live.allocations import (
    get_allocations,
    get_public_port,
    read_log,
    wait_for_page,
)
from tests.support.live.operations import shut_down
from tests.support.require import ROOT
from tests.support.services import wait_for
from tests.support.site import Site
from workers.volumes.folders import SOCKET_VARIABLE

SHOP = ROOT / "examples" / "compose" / "shop.yaml"


def moment(shown: dict[str, Any], text: str) -> str:
    """When the timeline says so of an allocation, whichever its node."""
    return next(str(event["at"]) for event in shown["events"] if event["text"].endswith(text))


def test_shop_example_is_translated_deployed_and_serves_requests(site: Site, tmp_path: Path) -> None:
    out = tmp_path / "shop.yaml"
    said = site.cli("translate", str(SHOP), "-o", str(out))
    assert f"{SHOP}:82:3: not carried over: services.debug" in said.stderr
    assert site.json("validate", str(out))["valid"]
    done = site.cli("deploy", "-f", str(out), "--wait", "--json", check=False)
    answer = json.loads(done.stdout)
    shown = site.json("show", answer["id"])
    try:
        assert answer["status"] == "Running", (answer, [event["text"] for event in shown["events"]])
        found = get_allocations(shown)
        assert set(found) == {"web", "database", "cache", "worker", "migrate"}
        # Running says that the web server's start has come, and that waits for the end of this.
        assert (found["migrate"]["type"], found["migrate"]["status"]) == ("task", "completed")
        assert moment(shown, "migrate finished") < moment(shown, "web started")
        assert wait_for_page(get_public_port(found["web"]), "/") == "hello from cache\n"
        wait_for(
            lambda: "worked" in read_log(site, shown, "worker"),
            timeout_s=60,
            what="the worker's first line",
        )
    finally:
        site.cli("stop", answer["id"], "--wait", check=False)


SOCKET_PROBES = """
x-probe: &probe
  image: dms.local/base:1
  command: [sh, -c, "stat -L -c '%F %i' /var/run/docker.sock; exec sleep 600"]
  init: true
services:
  mounts: {<<: *probe, volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]}
  asks: {<<: *probe, use_api_socket: true}
"""


def test_services_get_the_engines_socket_once_it_is_allowed(site: Site, tmp_path: Path) -> None:
    (file := tmp_path / "compose.yaml").write_text(SOCKET_PROBES)
    expected = f"socket {Path(site.environment[SOCKET_VARIABLE]).stat().st_ino}\n"

    site.cli("allow", "docker_socket")
    try:
        key = site.json("deploy", "-f", str(file), "--name", "probes", "--wait")["id"]
    finally:
        site.cli("allow", "docker_socket", "--withdraw")

    shown = site.json("show", key)
    for name in ("mounts", "asks"):
        assert wait_for(partial(read_log, site, shown, name), what=f"the output of {name}") == expected
    shut_down(site, key)


VOLUME_AND_FOLDER = """
services:
  db:
    image: dms.local/base:1
    init: true
    cpus: 0.05
    mem_limit: 32m
    network_mode: none
    command: sleep 900
    volumes: ["rows:/rows", "./uploads:/uploads"]
volumes: {rows: {}}
"""


def test_down_with_volumes_spares_a_folder_of_the_project(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "album/uploads").mkdir(parents=True)
    (tmp_path / "album/compose.yaml").write_text(VOLUME_AND_FOLDER)
    monkeypatch.chdir(tmp_path / "album")
    compose = partial(site.cli, "compose")
    compose("up", "-d")
    compose("exec", "-T", "db", "touch", "/rows/row", "/uploads/photo")

    assert "the folder ./uploads" in compose("down", "-v").stdout

    compose("up", "-d")
    assert compose("exec", "-T", "db", "find", "/rows", "/uploads", "-type", "f").stdout == "/uploads/photo\n"
