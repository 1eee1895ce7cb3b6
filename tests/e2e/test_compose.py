"""A compose file of a web server, a database, a cache and a worker: translated, validated, deployed, asked."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from docker import DockerClient

from tests.support.live.allocations import (
    get_allocations,
    get_public_port,
    read_log,
    wait_for_allocation_end,
    wait_for_page,
)
from tests.support.live.operations import shut_down, wait_for_built_image
from tests.support.require import ROOT
from tests.support.services import find_free_port, wait_for
from tests.support.site import Site
from workers.storage.volume.engine_socket import SOCKET_VARIABLE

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


BUILT = """
services:
  web:
    build: {{context: app, args: {{WAIT: {wait}}}}}
    image: mine/web:1
    command: sh -c "cat /word; sleep 999"
    init: true
  once:
    image: mine/web:1
    command: cat /word
    restart: on-failure
"""


def test_an_image_is_built_where_it_runs_and_its_log_shows_that(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, docker_client: DockerClient
) -> None:
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "Dockerfile").write_text(
        "FROM dms.local/base:1\nARG WAIT\nCOPY . /\nRUN echo begun; sleep $WAIT; echo made > /word\n"
    )
    monkeypatch.chdir(tmp_path)

    def deployed(wait: int, *options: str) -> str:
        (tmp_path / "compose.yaml").write_text(BUILT.format(wait=wait))
        return str(site.json("deploy", "--name", "built", "--strict", *options)["id"])

    def said(key: str) -> dict[str, str]:
        shown = site.json("show", key)
        return {name: read_log(site, shown, name) for name in get_allocations(shown)}

    def building() -> str:
        return next((name for name, text in said(key).items() if "begun\n" in text), "")

    key = deployed(100)
    name = wait_for(building, timeout_s=20, what="the build")
    with ThreadPoolExecutor(1) as threads:
        followed = threads.submit(site.cli, "logs", key, name, "--follow", check=False)
        began = time.monotonic()
        site.cli("stop", key, "--wait")
        assert time.monotonic() - began < 30  # the command takes 100 s
        assert "step 4 of 4: RUN echo begun" in followed.result().stdout
    key = deployed(0, "--wait")
    try:
        assert wait_for_allocation_end(site, key, "once")["status"] == "completed"
        # Only one of them has built the image.
        texts = said(key).values()
        assert sorted(text.count("begun\n") for text in texts) == [0, 1]
        assert all(text.endswith("made\n") for text in texts)
    finally:
        shut_down(site, key)
    # The stopped containers keep their image until the deployment is deleted.
    image = wait_for_built_image(site, "dms-build.local/web")
    assert "is used by" in site.cli("image", "delete", image["Name"], check=False).stderr
    site.ask("/dms/node/deployment/delete", ID=key)
    site.ask("/dms/node/image/delete", Name=image["Name"])
    wait_for(lambda: not docker_client.images.list(image["Name"]), timeout_s=60, what="the image to go")


AS_PEOPLE_EXPECT = """
services:
  # No limit is stated: it may use much more memory than is reserved for it.
  large:
    image: dms.local/base:1
    command: ["sh", "-c", "dd if=/dev/zero of=/dev/null bs=400M count=1 2> /dev/null; echo exit $$?; sleep 1000"]
    stop_grace_period: 1s
  trainer:
    image: dms.local/base:1
    shm_size: 200m
    command: sh -c "dd if=/dev/zero of=/dev/shm/x bs=1M count=150 2> /dev/null; echo exit $$?; sleep 1000"
    stop_grace_period: 1s
  # One number for both protocols, and variables that name others.
  names:
    image: dms.local/base:1
    command: sh -c "echo $$PLACE; echo \\"$$KEY\\"; sleep 1000"
    stop_grace_period: 1s
    ports: ["{port}:53/tcp", "{port}:53/udp"]
    env_file: .env
  # Its check fails at first, and ends nothing.
  slow:
    image: dms.local/base:1
    command: sh -c "sleep 6; touch /tmp/ready; sleep 1000"
    stop_grace_period: 1s
    restart: always
    healthcheck: {{test: [CMD, test, -e, /tmp/ready], interval: 1s, retries: 2}}
"""
DOTENV = 'ROOT=/srv\nPLACE=${ROOT}/rows\nKEY="begin\nend"\n'


def test_ports_and_health_checks_behave_as_with_compose(site: Site, tmp_path: Path) -> None:
    port = find_free_port()
    (tmp_path / "docker-compose.yml").write_text(AS_PEOPLE_EXPECT.format(port=port))
    (tmp_path / ".env").write_text(DOTENV)
    answer = site.json("deploy", "-f", str(tmp_path / "docker-compose.yml"), "--name", "expected", "--wait")
    try:
        shown = site.json("show", answer["id"])

        def says(name: str, text: str) -> None:
            wait_for(lambda: read_log(site, shown, name) == text, timeout_s=60, what=f"the log of {name}")

        says("large", "exit 0\n")
        says("trainer", "exit 0\n")
        says("names", "/srv/rows\nbegin\nend\n")
        assert [item["public"] for item in get_allocations(shown)["names"]["ports"]] == [port, port]
        assert (get_allocations(shown)["slow"]["attempt"], get_allocations(shown)["slow"]["health"]) == (
            1,
            "healthy",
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
