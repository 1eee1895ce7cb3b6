"""A backup from before an upgrade is restored into PostgreSQL, by this release and by the earlier one."""

import json

import pytest

from tests.support.live.earlier_release import run_release
from tests.support.releases import V0_4, install_release
from tests.support.require import require
from tests.support.services import create_postgres_database, run_postgres
from tests.support.site import running_site


@pytest.mark.timeout(900)
def test_a_backup_of_release_0_4_is_restored_after_the_upgrade(tmp_path):
    require("pg_dump")
    source = install_release(V0_4)
    backup = str(tmp_path / "before.dmsbackup")
    with run_postgres() as url, running_site({"DATABASE_URL": url}, start=False) as site:
        run_release(site, source, "up", "--detach", "--port", "0")
        run_release(site, source, "people", "add", "kim")
        run_release(site, source, "backup", backup)
        run_release(site, source, "down")
        site.up()
        site.cli("people", "add", "late")
        site.cli("down")

        site.cli("site", "restore", backup, "--force")
        site.up()
        assert {user["name"] for user in site.json("people", "list")["items"]} == {"admin", "kim"}
        site.cli("down")

        # The manual's downgrade
        site.environment = {"DATABASE_URL": create_postgres_database(url, "empty")}
        run_release(site, source, "site", "restore", backup, "--force")
        run_release(site, source, "up", "--detach", "--port", "0")
        users = json.loads(run_release(site, source, "people", "list", "--json"))["items"]
        assert {user["name"] for user in users} == {"admin", "kim"}
