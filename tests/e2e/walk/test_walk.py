"""Three people use two real sites by chance, and a plain model judges each step (`walker.py` has its rules).

A failure prints the commands that led to it. DMS_WALK=SEED:STEPS takes another walk.
"""

import os
from collections import Counter
from pathlib import Path

import pytest

from tests.e2e.walk import namesakes, pauses
from tests.e2e.walk.model import OWN, PROVIDER
from tests.e2e.walk.sites import two_sites
from tests.e2e.walk.steps import STEPS, Step, bring_up, new_version
from tests.e2e.walk.walker import Walker
from tests.support.examples import get_search_length, get_search_seed, is_soak

CHOSEN = os.environ.get("DMS_WALK")
if CHOSEN:
    WALKS = [tuple(map(int, CHOSEN.split(":")))]
elif is_soak():
    WALKS = [(get_search_seed() + number, 100) for number in range(1, 6)]
else:
    WALKS = [(get_search_seed() + 1, get_search_length(500))]
# Most steps are of one person, because faults need several verbs on one thing.
SHARES = (6, 1, 2)


def walk(folder: Path, seed: int, steps: int, choices: list[Step] = STEPS) -> None:
    print(f"# DMS_WALK={seed}:{steps}")
    taken: Counter[Step] = Counter()
    with two_sites(folder) as sites:
        walker = Walker(sites, seed)
        for number in range(1, steps + 1):
            (owner,) = walker.chance.choices(walker.people, SHARES)
            possible = [one for one in choices if one.when(owner)]
            weights = [one.weight / (1 + taken[one] / one.weight) for one in possible]
            (step,) = walker.chance.choices(possible, weights)
            taken[step] += 1
            print(f"# {number}. {step.take.__name__}")
            step.take(walker, owner)
            walker.check()
    assert walker.done >= steps / 2, "a site that refuses everything loses nothing"


@pytest.mark.ci
def test_short_random_walk_keeps_the_invariants(tmp_path: Path) -> None:
    # The steps of the other modules take long, and have their own tests below.
    walk(tmp_path, 0, 12, [step for step in STEPS if step.take.__module__ == Step.__module__])


@pytest.mark.timeout(1_800)
@pytest.mark.parametrize(("seed", "steps"), WALKS, ids=range(len(WALKS)))
def test_long_random_walk_keeps_the_invariants(tmp_path: Path, seed: int, steps: int) -> None:
    walk(tmp_path, seed, steps)


def test_jobs_read_the_intended_data_and_containers_keep_their_files(tmp_path: Path) -> None:
    """The steps of `namesakes` and `pauses`, which a walk may never draw."""
    with two_sites(tmp_path) as sites:
        walker = Walker(sites, 0)
        for take in (namesakes.schedule_with_equal_dataset_names, namesakes.chain_with_equal_job_names):
            take(walker, walker.people[0])
            walker.check()

        ann, bob, _ = walker.people
        for owner, node, pause in (
            (ann, OWN, pauses.change_a_secret),
            (bob, PROVIDER, pauses.drain_for_a_while),
        ):
            assert bring_up(walker, owner, owner, new_version(walker, owner, node), "apply", "--wait")
            pause(walker, owner)
            walker.check()
