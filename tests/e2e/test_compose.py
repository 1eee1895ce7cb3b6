"""A compose file of a web server, a database, a cache and a worker: translated, validated, deployed, asked."""

import hashlib
import json
import socket
import time
from concurrent.futures import ThreadPoolExecutor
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
from tests.support.require import ROOT, require
from tests.support.services import find_free_port, wait_for
from tests.support.site import Site

ONCE_AND_INSIDE = """
name: once
services:
  web:
    image: dms.local/base:1
    command: sh -c "mkdir /w; echo hi > /w/index.html; httpd -f -p 5432 -h /w"
    ports: ["127.0.0.1:{port}:5432"]
    stop_grace_period: 1s
  seed:
    image: dms.local/base:1
    restart: on-failure
    depends_on: [web]
    command: sh -c "echo row >> /data/rows; wc -l < /data/rows"
    volumes: ["rows:/data"]
volumes: {{rows: {{}}}}
"""
SHOP = ROOT / "examples" / "compose" / "shop.yaml"


@pytest.fixture(scope="module")
def onboarded(site: Site) -> Site:
    require("docker")
    return site


def moment(shown: dict[str, Any], text: str) -> str:
    """When the timeline says so of an allocation, whichever its node."""
    return next(str(event["at"]) for event in shown["events"] if event["text"].endswith(text))


def test_shop_example_is_translated_deployed_and_serves_requests(onboarded: Site, tmp_path: Path) -> None:
    out = tmp_path / "shop.yaml"
    said = onboarded.cli("translate", str(SHOP), "-o", str(out))
    assert f"{SHOP}:82:3: not carried over: services.debug" in said.stderr
    assert onboarded.json("validate", str(out))["valid"]
    done = onboarded.cli("deploy", "-f", str(out), "--wait", "--json", check=False)
    answer = json.loads(done.stdout)
    shown = onboarded.json("show", answer["id"])
    try:
        assert answer["status"] == "Running", (answer, [event["text"] for event in shown["events"]])
        found = get_allocations(shown)
        assert set(found) == {"web", "database", "cache", "worker", "migrate"}
        # Running says that the web server's start has come, and that waits for the end of this.
        assert (found["migrate"]["type"], found["migrate"]["status"]) == ("task", "completed")
        assert moment(shown, "migrate finished") < moment(shown, "web started")
        assert wait_for_page(get_public_port(found["web"]), "/") == "hello from cache\n"
        wait_for(
            lambda: "worked" in read_log(onboarded, shown, "worker"),
            timeout_s=60,
            what="the worker's first line",
        )
    finally:
        onboarded.cli("stop", answer["id"], "--wait", check=False)


def test_completed_service_is_not_restarted_and_port_binds_the_given_address(
    onboarded: Site, tmp_path: Path
) -> None:
    port = find_free_port()
    compose, out = tmp_path / "compose.yml", tmp_path / "once.yaml"
    compose.write_text(ONCE_AND_INSIDE.format(port=port))
    onboarded.cli("translate", str(compose), "-o", str(out))
    done = onboarded.cli("deploy", "-f", str(out), "--wait", "--strict", "--json")
    answer = json.loads(done.stdout)
    assert answer["volumes"] == [{"name": "once_rows", "exists": False, "similar": ""}]
    assert "volume once_rows is new" in done.stderr
    try:
        seed = wait_for_allocation_end(onboarded, answer["id"], "seed")
        assert seed["status"] == "completed"
        assert wait_for_page(port, "/") == "hi\n"
        # 127.0.0.2 is this machine, too: what listens on every address answers there.
        with pytest.raises(OSError), socket.create_connection(("127.0.0.2", port), timeout=5):
            pass
        shown = onboarded.json("show", answer["id"])
        assert (shown["status"], seed["attempt"]) == ("Running", 1)
        assert read_log(onboarded, shown, "seed").strip() == "1"
    finally:
        onboarded.cli("stop", answer["id"], "--wait", check=False)


BESIDE = """
services:
  web:
    image: dms.local/base:1
    command: httpd -f -p 80 -h /www
    ports: ["{port}:80"]
    volumes: ["./pages:/www:ro"]
  asks_it:
    image: dms.local/base:1
    command: sh -c "[ $$$$ = 1 ] && sleep 1; wget -q -O - http://page/sub/x.txt; cat /run/secrets/key"
    links: ["web:page"]
    secrets: [key]
    # The image's programs are there: a new volume begins with what the image has.
    volumes: ["programs:/bin"]
  saves:
    image: dms.local/base:1
    command: sh -c "trap 'sleep 12; echo saved; exit 0' TERM; echo up; while :; do sleep 1; done"
    stop_grace_period: 20s
  hangs:
    image: dms.local/base:1
    command: sh -c "trap '' TERM; echo up; while :; do sleep 1; done"
    stop_grace_period: 1s
secrets: {{key: {{file: key.txt}}}}
volumes: {{programs: {{}}}}
"""


def test_compose_file_in_the_folder_is_deployed_with_its_neighbouring_files(
    onboarded: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    port = find_free_port()
    for name, text in (
        ("compose.yaml", BESIDE.format(port=port)),
        ("pages/sub/x.txt", "from the page\n"),
        ("key.txt", "a secret\n"),
    ):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)
    answer = onboarded.json("deploy", "--name", "beside", "--wait")
    assert [item["path"] for item in answer["warnings"]] == ["services.asks_it", "services.asks_it.links"]
    assert wait_for_page(port, "/sub/x.txt") == "from the page\n"
    shown = onboarded.json("show", answer["id"])
    wait_for(lambda: "a secret" in read_log(onboarded, shown, "asks-it"), what="the log")
    assert read_log(onboarded, shown, "asks-it") == "from the page\na secret\n"
    shut_down(onboarded, answer["id"])
    shown = onboarded.json("show", answer["id"])
    events = [event["text"] for event in shown["events"]]
    assert any("hangs was killed, because it did not end within 1 s" in text for text in events)
    (hangs,) = [row for row in shown["allocations"] if row["name"].endswith(".hangs")]
    assert (hangs["status"], hangs["reason"], hangs["exit_code"]) == ("terminated", "killed", 137)
    assert read_log(onboarded, shown, "saves") == "up\nsaved\n"


FOLDERS = """
services:
  web:
    image: dms.local/base:1
    command: sh -c "cat /config/*; echo changed > /config/a.conf; sha256sum /www/ë; readlink /www/l; sleep 999"
    volumes: ["./site:/www:ro", "./config:/config"]
    stop_grace_period: 1s
"""


def test_folders_upload_in_chunks_and_changes_made_by_the_service_are_kept(
    onboarded: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, data in (
        ("compose.yaml", FOLDERS.encode()),
        ("site/ë", b"\xff\x00" * 400_000),
        ("config/a.conf", b"first\n"),
        ("config/b.conf", b"old\n"),
    ):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(data)
    (tmp_path / "site" / "l").symlink_to("ë")
    monkeypatch.chdir(tmp_path)
    digest = hashlib.sha256(b"\xff\x00" * 400_000).hexdigest()

    def run(first: str) -> str:
        done = onboarded.cli("deploy", "--name", "folders", "--wait", "--json")
        key = json.loads(done.stdout)["id"]
        shown, files = onboarded.json("show", key), f"{first}\n{digest}  /www/ë\në\n"
        wait_for(lambda: read_log(onboarded, shown, "web") == files, what="the files")
        onboarded.cli("stop", key, "--wait")
        return done.stderr

    assert "begins with its files" in run("first\nold")
    for name in ("a.conf", "b.conf"):
        (tmp_path / "config" / name).write_text("new\n")
    # The version wins, and what the service has changed lies beside it.
    run("new\nchanged\nnew")
    (text,) = (row["ensemble"] for row in [onboarded.json("translate", "compose.yaml")])
    missing = text.replace("execution:", f"execution:\n      files: [{{path: /x, bundle: {'0' * 64}}}]", 1)
    (tmp_path / "other.yaml").write_text(missing)
    refused = onboarded.cli("deploy", "-f", "other.yaml", check=False)
    assert refused.returncode == 1 and "are not on this site" in refused.stderr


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
    onboarded: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, docker_client: DockerClient
) -> None:
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "Dockerfile").write_text(
        "FROM dms.local/base:1\nARG WAIT\nCOPY . /\nRUN echo begun; sleep $WAIT; echo made > /word\n"
    )
    monkeypatch.chdir(tmp_path)

    def deployed(wait: int, *options: str) -> str:
        (tmp_path / "compose.yaml").write_text(BUILT.format(wait=wait))
        return str(onboarded.json("deploy", "--name", "built", "--strict", *options)["id"])

    def said(key: str) -> dict[str, str]:
        shown = onboarded.json("show", key)
        return {name: read_log(onboarded, shown, name) for name in get_allocations(shown)}

    def building() -> str:
        return next((name for name, text in said(key).items() if "begun\n" in text), "")

    key = deployed(100)
    name = wait_for(building, timeout_s=20, what="the build")
    with ThreadPoolExecutor(1) as threads:
        followed = threads.submit(onboarded.cli, "logs", key, name, "--follow", check=False)
        began = time.monotonic()
        onboarded.cli("stop", key, "--wait")
        assert time.monotonic() - began < 30  # the command takes 100 s
        assert "step 4 of 4: RUN echo begun" in followed.result().stdout
    key = deployed(0, "--wait")
    try:
        assert wait_for_allocation_end(onboarded, key, "once")["status"] == "completed"
        # Only one of them has built the image.
        texts = said(key).values()
        assert sorted(text.count("begun\n") for text in texts) == [0, 1]
        assert all(text.endswith("made\n") for text in texts)
    finally:
        shut_down(onboarded, key)
    # The stopped containers keep their image until the deployment is deleted.
    image = wait_for_built_image(onboarded, "dms-build.local/web")
    assert "is used by" in onboarded.cli("image", "delete", image["Name"], check=False).stderr
    onboarded.ask("/dms/node/deployment/delete", ID=key)
    onboarded.ask("/dms/node/image/delete", Name=image["Name"])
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


def test_ports_and_health_checks_behave_as_with_compose(onboarded: Site, tmp_path: Path) -> None:
    port = find_free_port()
    (tmp_path / "docker-compose.yml").write_text(AS_PEOPLE_EXPECT.format(port=port))
    (tmp_path / ".env").write_text(DOTENV)
    answer = onboarded.json(
        "deploy", "-f", str(tmp_path / "docker-compose.yml"), "--name", "expected", "--wait"
    )
    try:
        shown = onboarded.json("show", answer["id"])

        def says(name: str, text: str) -> None:
            wait_for(
                lambda: read_log(onboarded, shown, name) == text, timeout_s=60, what=f"the log of {name}"
            )

        says("large", "exit 0\n")
        says("trainer", "exit 0\n")
        says("names", "/srv/rows\nbegin\nend\n")
        assert [item["public"] for item in get_allocations(shown)["names"]["ports"]] == [port, port]
        assert (get_allocations(shown)["slow"]["attempt"], get_allocations(shown)["slow"]["health"]) == (
            1,
            "healthy",
        )
    finally:
        onboarded.cli("stop", answer["id"], "--wait", check=False)
