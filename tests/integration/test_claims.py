"""A claim has one owner, among workers that race, pause and die, on SQLite and on PostgreSQL."""

from pathlib import Path

import pytest

from tests.support.examples import is_soak
from tests.support.races import run_race

ROUNDS = 3 if is_soak() else 1
PROGRAM = "tests.integration.claim_race"


# SQLite lets only one transaction write at a time.
@pytest.mark.soak
def test_claim_has_one_owner_among_racing_workers_on_sqlite(tmp_path: Path) -> None:
    run_race(PROGRAM, ROUNDS, tmp_path)


def test_claim_has_one_owner_among_racing_workers_on_postgresql(tmp_path: Path, postgres_url: str) -> None:
    run_race(PROGRAM, ROUNDS, tmp_path, DATABASE_URL=postgres_url)
