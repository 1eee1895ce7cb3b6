"""Nobody gets more than their quota by asking many times at once, on PostgreSQL."""

from pathlib import Path

from tests.support.examples import is_soak
from tests.support.races import run_race

ROUNDS = 6 if is_soak() else 2
PROGRAM = "tests.integration.quota_race"


def test_concurrent_submissions_do_not_exceed_the_quota_on_postgresql(
    tmp_path: Path, postgres_url: str
) -> None:
    run_race(PROGRAM, ROUNDS, tmp_path, DATABASE_URL=postgres_url)
