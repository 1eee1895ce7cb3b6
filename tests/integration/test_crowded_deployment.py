"""Many workers at one deployment neither deadlock nor write over one another, on SQLite and on PostgreSQL."""

from pathlib import Path

import pytest

from tests.support.examples import is_soak
from tests.support.races import run_race

# Every second round stops the deployment while it starts.
ROUNDS = 8 if is_soak() else 2
PROGRAM = "tests.integration.crowd"


# SQLite lets only one transaction write at a time.
@pytest.mark.soak
def test_concurrent_workers_neither_deadlock_nor_lose_updates_on_sqlite(tmp_path: Path) -> None:
    run_race(PROGRAM, ROUNDS, tmp_path)


def test_concurrent_workers_neither_deadlock_nor_lose_updates_on_postgresql(
    tmp_path: Path, postgres_url: str
) -> None:
    run_race(PROGRAM, ROUNDS, tmp_path, DATABASE_URL=postgres_url)
