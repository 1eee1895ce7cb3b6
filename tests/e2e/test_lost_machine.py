"""A site with a database that is being written comes back from its repository and key alone."""

import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import docker
import pytest

from tests.support import postgres_image
from tests.support.backups import S3_KEYS, run_s3_server, run_sftp_server
from tests.support.live.operations import (
    IMAGE,
    onboard_when_free,
    wait_for_status,
)
from tests.support.require import require
from tests.support.rotation import rotate
from tests.support.services import run_postgres, wait_for
from tests.support.site import Site, running_site

pytestmark = pytest.mark.timeout(900)
WAIT_S = 240
SECRET = "only the site knows this"
SHOP = """name: shop
services:
  db:
    image: {database}
    healthcheck: {{test: [CMD, pg_isready], interval: 500ms, start_period: 2m}}
    x-dms: {{backup: {{pause: true}}}}
  web:
    image: {image}
    command: [sleep, "3000"]
    init: true
    environment: ["WORD=${{secret:word}}"]
    volumes: ["./pages:/pages:ro"]
"""
# Each transaction keeps the sum at 0, so a torn backup shows.
WRITER = """while :; do psql -qc "insert into moves select n from generate_series(-200, 200) n"; done"""


@contextmanager
def place(kind: str, folder: Path) -> Iterator[tuple[str, ...]]:
    """Yield the address of a repository with the options that reach it."""
    if kind == "s3":
        with run_s3_server(folder) as address:
            yield (address,)
    elif kind == "sftp":
        with run_sftp_server(folder) as (address, key, host_key):
            yield (address, "--ssh-key", str(key), "--host-key", host_key)
    else:
        yield (str(folder),)


def lose(site: Site, *, containers: bool = True) -> None:
    """Take the site with its home. Without `containers`, only its disk is lost, and those go on running."""
    did = site.json("status")["did"]
    site.cli("down")
    with closing(docker.from_env()) as client:
        for one in client.api.containers(all=True, filters={"label": f"dms.node={did}"}) * containers:
            client.api.remove_container(one["Id"], force=True, v=True)
    shutil.rmtree(site.home)


@pytest.mark.parametrize(
    ("kind", "database"),
    rotate([("s3", "postgresql"), ("sftp", "sqlite"), ("folder", "sqlite")], 1, others=pytest.mark.soak),
)
def test_the_site_comes_back_from_its_repository_and_key_alone(
    kind: str, database: str, tmp_path: Path
) -> None:
    require("restic")
    require("docker")
    with closing(docker.from_env(timeout=300)) as client:
        image = postgres_image.build(client)
    project = tmp_path / "shop"
    (project / "pages").mkdir(parents=True)
    (project / "pages" / "index").write_text("uploaded")
    (project / "compose.yaml").write_text(SHOP.format(database=image, image=IMAGE))
    with ExitStack() as stack:

        def empty_machine() -> dict[str, str]:
            own = {"DATABASE_URL": stack.enter_context(run_postgres())} if database == "postgresql" else {}
            return S3_KEYS | own

        def inside(service: str, *command: str) -> str:
            return site.cli("exec", "shop", service, "--", *command, check=False).stdout.strip()

        def moves() -> list[int]:
            found = inside("db", "psql", "-Atc", "select count(*), coalesce(sum(n), 0) from moves")
            return [int(one) for one in found.split("|") if found]

        where = stack.enter_context(place(kind, tmp_path / "repository"))
        site = stack.enter_context(running_site(empty_machine()))
        stack.callback(lambda: site.cli("stop", "shop", "--wait", check=False))
        onboard_when_free(site)
        did = site.json("status")["did"]
        site.ask("/dms/user/add", Name="kim", Role="deployer")
        site.cli("secrets", "set", "word", stdin=SECRET)
        site.cli("deploy", "-f", str(project / "compose.yaml"), "--wait", timeout_s=WAIT_S)
        inside("db", "psql", "-c", "create table moves (n int); create index on moves (n)")
        inside("db", "sh", "-c", f"setsid sh -c '{WRITER}' </dev/null >/dev/null 2>&1 &")
        before = wait_for(lambda: moves()[0], timeout_s=60, what="the first rows")
        key = site.json("backups", "set", *where)["Password"]
        assert "1 volume" in site.json("backups", "now", timeout_s=WAIT_S)["Summary"]
        assert moves()[0] > before
        inside("db", "psql", "-c", "drop table moves")

        lose(site, containers=kind != "sftp")
        shutil.rmtree(project)
        site = stack.enter_context(running_site(empty_machine(), start=False))
        stack.callback(lambda: site.cli("stop", "shop", "--wait", check=False))
        restored = site.json("restore", *where, "--key-file", "-", stdin=key, timeout_s=WAIT_S)
        assert [one["state"] for one in restored["volumes"]] == ["restored"]
        site.up()
        assert site.json("status")["did"] == did
        assert {user["name"] for user in site.json("people", "list")["items"]} == {"admin", "kim"}
        count, total = wait_for(moves, timeout_s=WAIT_S, what="the database", every_s=0.5)
        assert count >= before and count % 401 == 0 and total == 0
        by_index = "set enable_seqscan = off; select count(*) from moves where n = 7"
        assert inside("db", "psql", "-qAtc", by_index) == str(count // 401)
        assert wait_for(lambda: inside("web", "cat", "/pages/index"), timeout_s=60, what="web") == "uploaded"
        assert inside("web", "sh", "-c", f'[ "$WORD" = "{SECRET}" ] && echo same') == "same"
        wait_for_status(site, site.json("show", "shop")["id"], "Running")
