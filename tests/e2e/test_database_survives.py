"""PostgreSQL from an image with `VOLUME`, in a compose file without `volumes:`, keeps every row."""

import os
import signal
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import docker
import pytest

from tests.support import postgres_image
from tests.support.live.operations import onboard_when_free
from tests.support.own_engine import OwnEngine, run_own_engine
from tests.support.services import wait_for
from tests.support.site import Site, running_site

pytestmark = [pytest.mark.xdist_group("own-engine"), pytest.mark.timeout(900)]

COMPOSE = """name: shop
services:
  db:
    image: {image}
    restart: always
    environment: [VERSION={version}]
    healthcheck: {{test: [CMD, pg_isready], interval: 500ms, start_period: 2m}}
"""
WAIT_S = 180


@pytest.fixture(scope="module")
def engine() -> Iterator[OwnEngine]:
    with run_own_engine(Path(tempfile.mkdtemp(prefix="dms-engine-"))) as made:
        yield made


@pytest.fixture(scope="module")
def site(engine: OwnEngine) -> Iterator[Site]:
    with running_site({"DOCKER_HOST": engine.address}) as made:
        onboard_when_free(made)
        yield made


@pytest.fixture
def client(engine: OwnEngine) -> Iterator[docker.DockerClient]:
    with closing(docker.DockerClient(base_url=engine.address, timeout=300)) as made:
        yield made


def test_rows_in_an_unnamed_volume_survive_restarts_and_replacement(
    site: Site, engine: OwnEngine, client: docker.DockerClient, tmp_path: Path
) -> None:
    image, file = postgres_image.build(client), tmp_path / "compose.yaml"
    written: list[str] = []

    def deploy(version: int, *more: str) -> None:
        file.write_text(COMPOSE.format(image=image, version=version))
        site.cli("deploy", "-f", str(file), "--wait", *more, timeout_s=WAIT_S)

    def inside(*command: str) -> list[str]:
        return site.cli("exec", "shop", "db", "--", *command).stdout.splitlines()

    def healthy() -> set[tuple[str, int]]:
        rows = site.read("/allocations/", status="running")["items"]
        return {(one["id"], one["attempt"]) for one in rows if one["health"] == "healthy"}

    def before(event: str) -> set[tuple[str, int]]:
        written.append(event)
        inside("sh", "-c", f"psql -c \"insert into events values ('{event}')\" && echo {event} >> /tmp/own")
        return healthy()

    def after(was: set[tuple[str, int]], *, same_container: bool) -> None:
        wait_for(lambda: healthy() - was, timeout_s=WAIT_S, what=f"the database after {written[-1]}")
        assert inside("psql", "-Atc", "select name from events") == written
        assert inside("sh", "-c", "tail -n 1 /tmp/own || true") == written[-1:] * same_container

    deploy(1)
    inside("psql", "-c", "create table events (name text)")

    was = before("kill")
    (running,) = client.containers.list()
    os.kill(running.attrs["State"]["Pid"], signal.SIGKILL)
    after(was, same_container=True)
    assert site.cli("logs", "shop", "db").stdout.count("initdb") == 0

    was = before("restart")
    site.cli("restart", "shop", "db")
    after(was, same_container=True)

    was = before("stop")
    site.cli("stop", "shop", "--wait")
    assert [one.status for one in client.containers.list(all=True)] == ["exited"]
    engine.end()
    engine.start()
    site.cli("start", "shop")
    after(was, same_container=True)

    was = before("engine")
    engine.end()
    engine.start()
    after(was, same_container=True)

    was = before("replace")
    deploy(2, "--replace", "--yes")
    after(was, same_container=False)

    (volume,) = site.json("volumes", "list")["Volumes"]
    assert volume["Unnamed"] == {"Deployment": "shop", "Allocation": "db", "Path": postgres_image.DATA}
    assert volume["UsedBytes"] > 10 << 20
    site.cli("stop", "shop", "--wait")
    site.cli("prune", "--all", "--yes")
    site.cli("volumes", "delete", volume["Name"])
    wait_for(lambda: not list(site.home.glob("work/volumes/*/*")), what="the volume's deletion")
    wait_for(
        lambda: not client.containers.list(all=True, ignore_removed=True), what="the containers' removal"
    )
    assert client.volumes.list() == []
