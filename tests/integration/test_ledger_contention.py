"""Nobody ever gets what somebody else has: the last core and the last port, on SQLite and on PostgreSQL."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.migrated_databases import copy_into_home
from tests.support.races import run_race

PORTS = {"DMS_PORT_RANGE_FROM": "20000", "DMS_PORT_RANGE_TO": "20003"}


def fight(home: Path, threads: int, seed: int, **environment: str) -> subprocess.Popen[str]:
    copy_into_home(home, environment.get("DATABASE_URL", ""))
    clean = {name: value for name, value in os.environ.items() if name != "DATABASE_URL"}
    return subprocess.Popen(
        [sys.executable, "-m", "tests.integration.fight", str(threads), str(seed)],
        env=clean
        | PORTS
        | {"DMS_HOME": str(home), "DJANGO_SETTINGS_MODULE": "dmsweb.settings"}
        | environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def finished(process: subprocess.Popen[str]) -> None:
    output, _ = process.communicate(timeout=150)
    assert process.returncode == 0, output[-4000:]


def test_many_threads_do_not_overcommit_on_sqlite(tmp_path: Path) -> None:
    finished(fight(tmp_path, 8, 3))


def test_twenty_connections_do_not_overcommit_on_postgresql(tmp_path: Path, postgres_url: str) -> None:
    finished(fight(tmp_path, 20, 4, DATABASE_URL=postgres_url))


def test_releasing_and_then_committing_does_not_deadlock_on_postgresql(
    tmp_path: Path, postgres_spare_url: str
) -> None:
    run_race("tests.integration.release_race", 1, tmp_path, DATABASE_URL=postgres_spare_url)


def test_removing_a_node_does_not_deadlock_with_the_engine_on_postgresql(
    tmp_path: Path, postgres_spare_url: str
) -> None:
    run_race("tests.integration.removal_race", 1, tmp_path, DATABASE_URL=postgres_spare_url)


def test_two_nodes_that_return_together_confirm_an_end_on_postgresql(tmp_path, postgres_spare_url):
    run_race("tests.integration.confirmation_race", 1, tmp_path, DATABASE_URL=postgres_spare_url)
