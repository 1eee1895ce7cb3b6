"""Three people use two real sites by chance, and a plain model judges each step (`walker.py` has its rules).

A failure prints the commands that led to it. DMS_WALK=SEED:STEPS takes another walk.
"""

import os
from collections import Counter
from pathlib import Path

import pytest

from tests.e2e.walk import namesakes, pauses  # noqa: F401 - they add their steps to STEPS
from tests.e2e.walk.sites import two_sites
from tests.e2e.walk.steps import STEPS, Step
from tests.e2e.walk.walker import Walker
from tests.support.examples import get_search_seed, is_soak

CHOSEN = os.environ.get("DMS_WALK")
if CHOSEN:
    WALKS = [tuple(map(int, CHOSEN.split(":")))]
elif is_soak():
    WALKS = [(get_search_seed() + number, 100) for number in range(1, 6)]
else:
    WALKS = [(0, 8)]
# Most steps are of one person, because faults need several verbs on one thing.
SHARES = (6, 1, 2)
# The steps of the other modules take long.
QUICK_STEPS = [step for step in STEPS if step.take.__module__ == Step.__module__]


def walk(folder: Path, seed: int, steps: int, choices: list[Step]) -> None:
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


@pytest.mark.timeout(1_800)
@pytest.mark.parametrize(("seed", "steps"), WALKS, ids=range(len(WALKS)))
def test_random_walk_keeps_the_invariants(tmp_path: Path, seed: int, steps: int) -> None:
    walk(tmp_path, seed, steps, STEPS if CHOSEN or is_soak() else QUICK_STEPS)
