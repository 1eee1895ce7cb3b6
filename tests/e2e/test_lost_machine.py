"""Regular backups of a running site: it comes back from its repository and key alone, and proofs find damage."""

import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import docker
import psutil
import pytest
from playwright.sync_api import expect

from tests.e2e.browser import log_in, open_window, run_chromium
from tests.support import postgres_image
from tests.support.backups import S3_KEYS, damage_repository, run_s3_server, run_sftp_server
from tests.support.live.operations import (
    IMAGE,
    get_node_worker,
    kill_process,
    onboard_when_free,
    query_column,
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


def proved(site: Site) -> dict[str, Any]:
    """Wait for the proof that follows the first backup."""
    return wait_for(
        lambda: site.ask("/dms/backup/status").get("LastProof"), timeout_s=WAIT_S, what="a proof", every_s=0.5
    )


@pytest.mark.parametrize(
    ("kind", "database"),
    [
        pytest.param("folder", "sqlite", marks=pytest.mark.soak),
        *rotate([("s3", "postgresql"), ("sftp", "sqlite")], 1, others=pytest.mark.soak),
    ],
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
        site.cli("people", "add", "kim")
        site.cli("secrets", "set", "word", stdin=SECRET)
        site.cli("deploy", "-f", str(project / "compose.yaml"), "--wait", timeout_s=WAIT_S)
        inside("db", "psql", "-c", "create table moves (n int); create index on moves (n)")
        inside("db", "sh", "-c", f"setsid sh -c '{WRITER}' </dev/null >/dev/null 2>&1 &")
        before = wait_for(lambda: moves()[0], timeout_s=60, what="the first rows")
        key = site.json("backups", "set", *where)["Password"]
        assert "1 volume" in site.json("backups", "now", timeout_s=WAIT_S)["Summary"]
        assert moves()[0] > before
        inside("db", "psql", "-c", "drop table moves")
        assert proved(site)["Faults"] == []

        lose(site, containers=kind != "sftp")
        shutil.rmtree(project)
        site = stack.enter_context(running_site(empty_machine(), start=False))
        stack.callback(lambda: site.cli("stop", "shop", "--wait", check=False))
        restored = site.json("restore", *where, "--key-file", "-", stdin=key, timeout_s=WAIT_S)
        assert [one["state"] for one in restored["volumes"]] == ["restored"]
        site.up()
        assert site.json("status")["did"] == did
        assert {one["name"] for one in site.json("people", "list")["items"]} == {"admin", "kim"}
        count, total = wait_for(moves, timeout_s=WAIT_S, what="the database", every_s=2)
        assert count >= before and count % 401 == 0 and total == 0
        by_index = "set enable_seqscan = off; select count(*) from moves where n = 7"
        assert inside("db", "psql", "-qAtc", by_index) == str(count // 401)
        assert wait_for(lambda: inside("web", "cat", "/pages/index"), timeout_s=60, what="web") == "uploaded"
        assert inside("web", "sh", "-c", f'[ "$WORD" = "{SECRET}" ] && echo same') == "same"
        assert site.json("show", "shop")["status"] == "Running"
        assert site.json("backups", "now", timeout_s=WAIT_S)["Faults"] == []


@contextmanager
def with_a_volume(folder: Path, environment: dict[str, str] | None = None) -> Iterator[tuple[Site, str]]:
    """Yield a site with the volume `rows` and a repository, and the key of that."""
    require("restic")
    require("docker")
    with running_site(environment) as site:
        onboard_when_free(site)
        fill_volume(site)
        yield site, site.json("backups", "set", str(folder))["Password"]


def fill_volume(site: Site) -> None:
    in_volume(
        site, "head -c 3000000 /dev/urandom > noise; echo first > note; chown 70:71 note; chmod 640 note"
    )


def in_volume(site: Site, script: str) -> str:
    return site.cli(
        "run", "--cpu", "0.1", "-v", "rows:/data", IMAGE, "--", "sh", "-c", f"cd /data; {script}"
    ).stdout


def test_the_schedule_outlives_a_killed_worker_and_old_backups_are_pruned(tmp_path: Path) -> None:
    def backups() -> list[dict[str, Any]]:
        return [one for one in site.ask("/dms/backup/status")["Runs"] if one["Kind"] == "backup"]

    def saving() -> list[psutil.Process]:
        children = psutil.Process(site.holder("node")).children(recursive=True)
        try:
            return [one for one in children if "--tag=name=rows" in one.cmdline()]
        except psutil.Error:
            return []

    with with_a_volume(tmp_path, {"DMS_BACKUP_LOOK_S": "1", "DMS_BACKUP_RECENT_S": "0"}) as (site, _):
        site.cli(
            "backups",
            "set",
            "--schedule",
            "every 2s",
            "--keep-daily",
            "0",
            "--keep-weekly",
            "0",
            "--keep-monthly",
            "0",
        )
        wait_for(saving, timeout_s=WAIT_S, what="restic on the volume", every_s=0.05)
        kill_process(site, get_node_worker(site))
        site.cli("backups", "set", "--schedule", "")
        assert proved(site)["Faults"] == []
        in_volume(site, "rm noise")
        site.cli("backups", "now", timeout_s=WAIT_S)
        assert {one["State"] for one in backups()} == {"done"}
        assert len(list(tmp_path.glob("snapshots/*"))) == 2
        assert sum(path.stat().st_size for path in tmp_path.glob("data/*/*")) < 2_000_000


def test_large_volumes_are_verified_in_turns_and_a_lost_disk_or_snapshot_is_reported(tmp_path: Path) -> None:
    folder = tmp_path / "disk"
    with with_a_volume(folder, {"DMS_BACKUP_PROOF_BYTES": "1000"}) as (site, key):
        assert site.cli("backups", "key").stdout.strip() == key
        site.cli("run", "--cpu", "0.1", "-v", "more:/data", IMAGE, "--", "cp", "/bin/sh", "/data/")
        site.cli("backups", "now")
        said = [proved(site)["Summary"], site.json("backups", "prove")["Summary"]]
        assert all(
            f"part {number} of 4" in one and "1 of 2 volumes" in one for number, one in enumerate(said, 1)
        )
        assert sorted(query_column(site, "select name from node_snapshot where proved_at is not null")) == [
            "",
            "more",
            "rows",
        ]

        folder.rename(tmp_path / "unmounted")
        assert site.json("backups", "now", check=False)["Summary"] == "there is no repository at this address"
        assert not folder.exists()
        (tmp_path / "unmounted").rename(folder)
        next(folder.glob("snapshots/*")).unlink()
        assert "has lost 1 snapshot" in site.json("backups", "now", check=False)["Faults"][0]
        assert site.json("backups", "now")["State"] == "done"


def set_up_and_back_up_in_browser(site: Site, repository: Path) -> str:
    """Return the key of the new repository, once its first backup has passed the restore test."""
    with run_chromium() as browser, open_window(browser, site, width=390) as window:
        log_in(window)
        page = window.open("/backups/")
        page.get_by_label("Address").fill(str(repository))
        page.get_by_role("button", name="Set up").click(timeout=WAIT_S * 1000)
        key = site.cli("backups", "key").stdout.strip()
        expect(page.locator("#backup-key")).to_have_text(key)
        page.get_by_role("button", name="back up now").click()
        expect(page.locator("#last-proof")).to_contain_text("restored and compared", timeout=WAIT_S * 1000)
        expect(page.locator("#last-backup")).to_contain_text("saved the site")
        assert (window.violations(), window.overflow(), window.complaints) == ([], 0, [])
    assert proved(site)["Summary"].startswith("restored and compared the site and 1 volume")
    return key


def check_damage_fails_restore_test(site: Site, repository: Path) -> None:
    damage_repository(repository)
    failed = site.cli("backups", "prove", check=False)
    assert failed.returncode == 1 and "the repository is damaged" in failed.stdout
    notices = query_column(site, "select title || ': ' || text from node_notice where kind like 'backup%'")
    assert notices == ["The restore test of the backups failed: The repository is damaged."]
    assert site.ask("/dms/backup/status")["Trouble"] == "the last restore test failed"


def test_damage_is_reported_and_an_intact_copy_restores_an_earlier_backup(tmp_path: Path) -> None:
    require("restic")
    require("docker")
    repository, intact_copy = tmp_path / "repository", tmp_path / "copy"
    with running_site() as site:
        onboard_when_free(site)
        fill_volume(site)
        key = set_up_and_back_up_in_browser(site, repository)
        in_volume(site, "echo second > note")
        site.cli("backups", "now")
        shutil.copytree(repository, intact_copy)
        check_damage_fails_restore_test(site, repository)
        assert key not in site.log("worker") + site.log("web")

        lose(site)
        shutil.rmtree(repository)
        intact_copy.rename(repository)
        words = ("restore", str(repository), "--key-file", "-")
        assert site.json(*words, stdin="another key", check=False)["title"] == "wrong key"
        _, first = site.json(*words, "--list", stdin=key)["items"]
        site.cli(*words, "--snapshot", first["id"][:8], stdin=key)
        site.up()
        assert in_volume(site, "cat note; stat -c '%u %g %a' note") == "first\n70 71 640\n"
