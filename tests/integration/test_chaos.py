"""Everything but the database is killed at random moments: nothing acknowledged is lost, nothing runs twice."""

import json
from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bench.chaos import storm
from bench.chaos_plan import ENGINE, KINDS, PROCESSES, ROUND_S, WIPE, plan
from deployments.spec.ensemble.parse import parse_ensemble
from tests.support.examples import get_search_seed, is_soak
from tests.support.require import require

SEED = get_search_seed() + 1
ROUNDS = 3 if is_soak() else 1


@given(st.integers(0, 2**32), st.integers(1, 4), st.integers(1, 40))
@settings(max_examples=30)
def test_chaos_plan_is_deterministic_and_covers_every_fault(seed: int, rounds: int, count: int) -> None:
    made = plan(seed, rounds=rounds, deployments=count)
    assert made == plan(seed, rounds=rounds, deployments=count)
    assert len(made.submissions()) == len({one.name for one in made.submissions()}) == count
    for part in made.rounds:
        faults = Counter(one.what for one in part.injections)
        assert set(faults) - set(ENGINE) == {*PROCESSES, WIPE}
        assert sum(faults[what] for what in ENGINE) == 1
        moments = [one.at_s for one in part.injections] + [one.at_s for one in part.submissions]
        assert all(0 < moment <= ROUND_S for moment in moments)
    restores = [one.live_restore for part in made.rounds for one in part.injections if one.what in ENGINE]
    assert restores == [number % 2 == 0 for number in range(rounds)]


def test_every_workload_kind_in_the_chaos_plan_is_a_valid_ensemble() -> None:
    made = plan(SEED)
    assert {one.kind for one in made.submissions()} == set(KINDS)
    for one in made.submissions():
        assert parse_ensemble(json.dumps(one.ensemble)).errors == ()


@pytest.mark.xdist_group("own-engine")
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    ("processes", "faults_per_round"), [pytest.param(1, 6, marks=pytest.mark.soak), (2, 8)]
)
def test_random_kills_lose_no_acknowledged_work(
    processes: int, faults_per_round: int, capsys: pytest.CaptureFixture[str]
) -> None:
    for name in ("docker", "root", "assets", "bwrap"):
        require(name)
    said: list[str] = []
    report = storm(plan(SEED, rounds=ROUNDS, deployments=10 * ROUNDS, processes=processes), said.append)
    with capsys.disabled():
        print("\n" + "\n".join(report.lines()))
    assert report.faults == []
    assert report.acknowledged == 10 * ROUNDS
    assert len(report.injected) == faults_per_round * ROUNDS
    assert report.looks > 50
