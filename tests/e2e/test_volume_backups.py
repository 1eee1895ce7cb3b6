"""Backups into a repository, from the pages and from the command line. The tests run in order, on one site."""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
from playwright.sync_api import expect

from tests.e2e.browser import Visitor
from tests.support.backups import KEY, damage_repository
from tests.support.live.operations import (
    IMAGE,
    get_node_worker,
    kill_process,
    onboard_when_free,
    query_column,
)
from tests.support.require import require
from tests.support.restic_repository import create_repository
from tests.support.services import wait_for
from tests.support.site import Site, running_site

WAIT_S = 90
TIMERS = {"DMS_BACKUP_LOOK_S": "1", "DMS_BACKUP_RECENT_S": "0"}
FAILING_DUMP = """name: bank
services:
  db:
    image: dms.local/base:1
    init: true
    command: sleep 9999
    environment: {VERSION: first}
    volumes: ["rows:/rows"]
    x-dms: {backup: {command: "exit 3"}}
volumes: {rows: {name: rows}}
"""


@pytest.fixture(scope="module")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    require("restic")
    create_repository(folder := tmp_path_factory.mktemp("disk") / "repository", KEY)
    return folder


@pytest.fixture(scope="module")
def site(repository: Path) -> Iterator[Site]:
    """A site with the volume `notes`."""
    require("docker")
    with running_site(TIMERS) as site:
        onboard_when_free(site)
        site.ask("/dms/backup/set", Address=str(repository), Password=KEY, Schedule="")
        script = "cd /data; mkdir may; echo first >'may/a&b'; head -c 3000000 /dev/urandom >noise"
        site.cli("run", "-v", "notes:/data", IMAGE, "sh", "-c", script)
        yield site


def test_page_backs_up_the_site_and_shows_its_restore_test(site: Site, window: Visitor) -> None:
    page = window.open("/backups/")
    page.get_by_role("button", name="back up now").click()
    expect(page.locator("#last-proof")).to_contain_text(
        "restored and compared the site and 1 volume", timeout=WAIT_S * 1000
    )
    expect(page.locator("#last-backup")).to_contain_text("saved the site")
    assert (window.violations(), window.overflow()) == ([], 0)


def test_pages_restore_a_file_and_the_whole_volume(site: Site, window: Visitor) -> None:
    (file,) = site.home.glob("work/volumes/*/notes/may/*")
    file.write_text("spoilt")
    page = window.open("/volumes/")
    page.get_by_role("link", name="notes", exact=True).click()
    page.locator(".head-actions").get_by_role("link", name="Backups").click()
    restore = page.get_by_role("link", name=re.compile("Restore backup"))
    restore.click()
    page.get_by_role("link", name="may").click()
    page.get_by_role("link", name="Restore only a&b").click()
    assert (window.violations(), window.overflow()) == ([], 0)
    page.get_by_label("In place").check()
    page.get_by_role("button", name="Restore").click()
    expect(page.get_by_text("Done")).to_have_count(1, timeout=WAIT_S * 1000)
    assert file.read_text() == "first\n"

    restore.click()
    page.get_by_role("button", name="Restore").click()
    expect(page.get_by_text("Done")).to_have_count(2, timeout=WAIT_S * 1000)
    assert [copy.read_text() for copy in site.home.glob("work/volumes/*/notes-restored/may/*")] == ["first\n"]
    assert (window.violations(), window.overflow()) == ([], 0)
    site.cli("volumes", "delete", "notes-restored")


def test_backup_outlives_a_killed_worker_and_prunes_the_old_ones(site: Site, repository: Path) -> None:
    def is_saving() -> bool:
        children = psutil.Process(site.holder("node")).children(recursive=True)
        try:
            return any("--tag=name=notes" in child.cmdline() for child in children)
        except psutil.Error:
            return False

    def list_states() -> set[str]:
        return {run["State"] for run in site.ask("/dms/backup/status")["Runs"]}

    next(site.home.glob("work/volumes/*/notes/noise")).unlink()
    site.ask("/dms/backup/set", Schedule="every 2s", KeepDaily=0, KeepWeekly=0, KeepMonthly=0)
    wait_for(is_saving, timeout_s=WAIT_S, what="restic on the volume", every_s=0.02)
    kill_process(site, get_node_worker(site))
    site.ask("/dms/backup/set", Schedule="")

    wait_for(lambda: list_states() == {"done"}, timeout_s=WAIT_S, what="the end of the backup", every_s=0.3)
    assert len(list(repository.glob("snapshots/*"))) == 2
    assert sum(path.stat().st_size for path in repository.glob("data/*/*")) < 2_000_000


def test_failing_backup_command_keeps_a_change_from_being_applied(site: Site, tmp_path: Path) -> None:
    (file := tmp_path / "compose.yaml").write_text(FAILING_DUMP)
    site.cli("apply", "-f", str(file), "--wait", timeout_s=WAIT_S)
    file.write_text(FAILING_DUMP.replace("first", "second"))

    refused = site.cli("apply", "-f", str(file), "--wait", "--backup", timeout_s=WAIT_S, check=False)

    assert refused.returncode and "exit code 3" in refused.stderr
    assert site.cli("exec", "bank", "db", "--", "sh", "-c", "echo $VERSION").stdout == "first\n"
    site.cli("delete", "bank", "--stop", "--volumes", "--yes")


def test_unmounted_disk_and_lost_snapshot_are_reported(site: Site, repository: Path) -> None:
    unmounted = repository.rename(repository.with_name("unmounted"))
    assert site.json("backups", "now", check=False)["Summary"] == "there is no repository at this address"
    assert not repository.exists()

    unmounted.rename(repository)
    next(repository.glob("snapshots/*")).unlink()
    assert "has lost 1 snapshot" in site.json("backups", "now", check=False)["Faults"][0]


def test_damage_fails_the_restore_test_and_is_notified_without_the_key(site: Site, repository: Path) -> None:
    shutil.copytree(repository, repository.with_name("intact"))
    damage_repository(repository)

    failed = site.cli("backups", "prove", check=False)

    assert failed.returncode == 1 and "the repository is damaged" in failed.stdout
    notices = query_column(site, "select title || ': ' || text from node_notice where kind like 'backup%'")
    assert "The restore test of the backups failed: The repository is damaged." in notices
    assert site.cli("backups", "key").stdout.strip() == KEY
    assert KEY not in site.log("worker") + site.log("web")


def test_intact_copy_restores_a_chosen_backup_only_with_its_key(repository: Path, tmp_path: Path) -> None:
    elsewhere = Site(tmp_path / "home")
    words = ("restore", str(repository.with_name("intact")), "--key-file", "-")
    assert elsewhere.json(*words, stdin="another key", check=False)["title"] == "wrong key"
    (backup,) = elsewhere.json(*words, "--list", stdin=KEY)["items"]

    elsewhere.cli(*words, "--snapshot", backup["id"][:8], stdin=KEY)

    assert next(elsewhere.home.glob("work/volumes/*/notes/may/*")).read_text() == "first\n"
