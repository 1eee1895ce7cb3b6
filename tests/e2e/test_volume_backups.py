"""A database that is being written is saved and comes back whole, from the command line and from the pages."""

import json
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.e2e.browser import log_in, open_window
from tests.support import engine, postgres_image
from tests.support.live.operations import onboard_when_free
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site, running_site

pytestmark = pytest.mark.timeout(900)

# Each transaction keeps the sum at 0, so a torn copy shows. The check would fail in any pause.
COMPOSE = """name: bank
services:
  db:
    image: {image}
    environment: [VERSION={version}]
    volumes: ["rows:/var/lib/postgresql/data", "cache:/cache"]
    healthcheck: {{test: [CMD, pg_isready], interval: 200ms, retries: 1, start_period: 2m}}
    x-dms:
      backup: {{command: {command}, pause: true, leave_out: [/cache]}}
volumes: {{rows: {{name: rows}}, cache: {{name: cache}}}}
"""
WRITES = (
    "do $$ begin loop insert into money values (7, repeat('x', 500)), (-7, ''); commit; "
    "perform pg_sleep(0.002); end loop; end $$"
)
WAIT_S = 180


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    require("restic")
    with running_site() as made:
        onboard_when_free(made)
        made.ask("/dms/backup/set", Address=str(tmp_path_factory.mktemp("repository")), Schedule="")
        yield made


def test_database_backed_up_during_writes_is_restored_consistently(site: Site, tmp_path: Path) -> None:
    with closing(engine.connect_to_engine()) as client:
        image, file = postgres_image.build(client), tmp_path / "compose.yaml"

    def apply(version: int, *more: str, command: str = "psql -c CHECKPOINT", check: bool = True) -> str:
        file.write_text(COMPOSE.format(image=image, version=version, command=json.dumps(command)))
        return site.cli("apply", "-f", str(file), "--wait", *more, timeout_s=WAIT_S, check=check).stderr

    def sql(text: str) -> str:
        return site.cli("exec", "bank", "db", "--", "psql", "-Atc", text).stdout.strip()

    def running() -> list[tuple[str, int, str]]:
        rows = site.read("/allocations/", status="running")["items"]
        return [(one["id"], one["attempt"], one["health"]) for one in rows]

    apply(1)
    sql("create table money (amount int, filler text)")
    site.cli(
        "exec", "bank", "db", "--", "sh", "-c", 'setsid psql -c "$0" >/dev/null 2>&1 </dev/null &', WRITES
    )
    least = int(wait_for(lambda: int(sql("select count(*) from money")), what="the first rows"))
    before = running()
    site.cli("volumes", "backup", "rows", "--wait", timeout_s=WAIT_S)
    most = int(sql("select count(*) from money"))
    wait_for(lambda: int(sql("select count(*) from money")) > most, what="further rows")
    assert running() == before and before[0][2] == "healthy"
    timeline = json.dumps(site.read(f"/deployments/{before[0][0].partition('_')[0]}/events/", limit=200))
    assert "paused for a backup" in timeline and "unhealthy" not in timeline

    # Another command replaces no instance, and its failure keeps the next change from happening.
    apply(1, command="exit 3")
    assert "exit code 3" in apply(2, "--backup", check=False)
    assert running() == before
    apply(1)

    refusal = site.cli("volumes", "restore", "rows", "--replace", check=False)
    assert refusal.returncode and "stop bank" in refusal.stderr
    site.cli("stop", "bank", "--wait", timeout_s=WAIT_S)
    site.cli("volumes", "restore", "rows", "--replace", "--wait", timeout_s=WAIT_S)
    site.cli("start", "bank", "--wait", timeout_s=WAIT_S)
    count, total = map(int, sql("select count(*), sum(amount) from money").split("|"))
    assert least < count < most and total == 0

    assert "the volume rows is saved" in apply(2, "--backup")
    listed = site.json("volumes", "backups")["Backups"]
    assert [(one["Name"], one["Reason"]) for one in listed] == [("rows", "change"), ("rows", "request")]
    site.cli("stop", "bank", "--wait", timeout_s=WAIT_S)


def test_pages_back_up_a_volume_and_restore_a_file_and_the_whole_volume(site: Site, browser: Browser) -> None:
    site.cli(
        "run",
        "-v",
        "notes:/data",
        "dms.local/base:1",
        "sh",
        "-c",
        "mkdir /data/may; echo first >'/data/may/a&b'",
    )
    (file,) = site.home.glob("work/volumes/*/notes/may/*")
    with open_window(browser, site) as window:
        state, page = log_in(window), window.open("/volumes/")
        page.get_by_role("link", name="notes", exact=True).click()
        page.locator(".head-actions").get_by_role("link", name="Backups").click()
        expect(page.get_by_text("No backups yet")).to_be_visible()
        page.get_by_role("button", name="Back up now").click()
        restore = page.get_by_role("link", name=re.compile("Restore backup"))
        restore.click(timeout=WAIT_S * 1000)
        file.write_text("spoilt")
        page.get_by_role("link", name="may").click()
        page.get_by_role("link", name="Restore only a&b").click()
        paths = [window.path]
        page.get_by_label("In place").check()
        page.get_by_role("button", name="Restore").click()
        expect(page.get_by_text("Done")).to_have_count(1, timeout=WAIT_S * 1000)
        assert file.read_text() == "first\n"
        restore.click()
        page.get_by_role("button", name="Restore").click()
        expect(page.get_by_text("Done")).to_have_count(2, timeout=WAIT_S * 1000)
        assert [one.read_text() for one in site.home.glob("work/volumes/*/notes-restored/may/*")] == [
            "first\n"
        ]
        page.get_by_role("button", name="Leave it out").click()
        expect(page.get_by_text("its owner leaves it out")).to_be_visible()
        paths += [window.path, "/volumes/backups/"]
        assert window.complaints == []
    for width in (1440, 390):
        with open_window(browser, site, width=width, state=state) as window:
            for path in paths:
                window.open(path)
                assert (window.overflow(), window.violations()) == (0, [])


# The first command after each start fails, like that of a database which takes no connections yet.
SLEEPER = """name: ledger
x-dms: {sleep_after: 20s}
services:
  db:
    image: dms.local/base:1
    init: true
    command: sh -c 'rm -f /tmp/asked; sleep 9999'
    volumes: ["live:/live", "export:/export"]
    x-dms:
      backup:
        command: "if [ -e /tmp/asked ]; then cp /live/entries /export; else touch /tmp/asked; false; fi"
        leave_out: [/live]
volumes: {live: {name: live}, export: {name: export}}
"""


def test_sleeping_database_wakes_for_its_dump_and_sleeps_again(site: Site, tmp_path: Path) -> None:
    def is_asleep() -> bool:
        return bool(site.read("/deployments/ledger/")["asleep_at"])

    (file := tmp_path / "compose.yaml").write_text(SLEEPER)
    site.cli("apply", "-f", str(file), "--wait", timeout_s=WAIT_S)
    site.cli("exec", "ledger", "db", "--", "sh", "-c", "echo latest > /live/entries")
    wait_for(is_asleep, what="its sleep", timeout_s=WAIT_S)
    assert "is saved as" in site.cli("volumes", "backup", "export", "--wait", timeout_s=WAIT_S).stdout
    assert is_asleep()
    site.cli("volumes", "restore", "export", "--as", "export-back", "--wait", timeout_s=WAIT_S)
    site.cli("volumes", "sync", "export-back", str(tmp_path / "back"))
    assert (tmp_path / "back" / "entries").read_text() == "latest\n"
    site.cli("stop", "ledger")
    assert "is incomplete" in site.cli("volumes", "backup", "export", "--wait", timeout_s=WAIT_S).stdout
