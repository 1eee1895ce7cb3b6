"""The invariants of docs/development/engine.md hold in random orders of commands and faults.

A failure prints what has happened. DMS_TEST_SEED repeats the seed of a soak.
"""

import pytest

from deployments.engine import advance
from tests.simulation.search.life import Life
from tests.simulation.search.referee import Referee
from tests.support.examples import get_search_seed
from tests.support.simulation.ensembles import make_service
from tests.support.simulation.world import simulate_world

STEPS = 16
LIVES = [
    0,
    *(pytest.param(number, marks=pytest.mark.release) for number in range(1, 6)),
    *(pytest.param(number, marks=pytest.mark.soak) for number in range(6, 200)),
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


def test_referee_notices_a_service_that_runs_twice(world):
    home, *_ = world.add_pool(home={"cores": 0}, first={}, second={})
    service = home.deploy(make_service(node={"failure_recovery": "redeploy"}))
    service.wait_for("Running")

    # Nothing ends the lease there, and the referee is not told of this excuse.
    service.machines[0].crash()
    world.run_until(lambda: len(service.running) == 2)

    with pytest.raises(AssertionError, match="started beside"):
        Referee(world).check()
