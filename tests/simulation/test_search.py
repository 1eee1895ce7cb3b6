"""The invariants of docs/development/engine.md hold in random orders of commands and faults."""

import pytest

from deployments.engine import advance
from tests.simulation.search.life import Life
from tests.simulation.search.referee import Referee
from tests.support.examples import get_search_seed
from tests.support.simulation.world import simulate_world

STEPS = 16
LIVES = [
    *range(2),
    *(pytest.param(number, marks=pytest.mark.release) for number in range(2, 8)),
    *(pytest.param(number, marks=pytest.mark.soak) for number in range(8, 200)),
]


@pytest.mark.parametrize("number", LIVES)
def test_invariants_hold_in_a_random_life(number, django_db_blocker, monkeypatch):
    with django_db_blocker.unblock(), simulate_world(f"{get_search_seed()}-{number}") as world:
        referee = Referee(world)
        monkeypatch.setattr(advance, "apply_plans", referee.apply_plans)
        life = Life(world, referee)
        try:
            life.live(STEPS)
        except Exception as error:
            error.add_note("\n".join(life.story))
            raise
