"""Nobody ever gets what somebody else has: the last core and the last port, on PostgreSQL."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.migrated_databases import copy_into_home
from tests.support.races import run_race
from tests.support.rotation import rotate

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


def test_twenty_connections_do_not_overcommit_on_postgresql(tmp_path: Path, postgres_url: str) -> None:
    finished(fight(tmp_path, 20, 4, DATABASE_URL=postgres_url))


@pytest.mark.parametrize(
    "race", rotate(["release_race", "removal_race", "confirmation_race"], 1, others=pytest.mark.soak)
)
def test_concurrent_transactions_finish_their_work_on_postgresql(tmp_path, postgres_spare_url, race):
    run_race(f"tests.integration.{race}", 1, tmp_path, DATABASE_URL=postgres_spare_url)
