"""The simulated hours: services are placed anew, none runs twice, nothing leaks; and what would be wrong is noticed."""

from dataclasses import replace
from datetime import timedelta

import pytest

from bench.sim.hours import Hours, Plan
from bench.sim.sites import orchestrator
from deployments.remote.rules import leases

pytestmark = pytest.mark.ci

SMALL = Plan(nodes=40, ensembles=12, hours=0.1, dying=0.1, away_s=120)


def test_same_seed_gives_the_same_simulation_result():
    assert Hours(SMALL, 1).run() == Hours(SMALL, 1).run()


def test_services_of_dead_machines_run_elsewhere_and_nothing_is_left_over():
    found = Hours(SMALL, 1).run()
    assert found.deaths > 5 and found.rounds > SMALL.ensembles + 2
    assert found.never == 0
    assert found.up > 0.95
    assert (found.twice_s, found.leaked) == (0.0, 0)


def test_partitioned_machine_stops_its_services_before_they_run_elsewhere():
    found = Hours(replace(SMALL, cuts=1.0), 1).run()
    assert found.rounds > SMALL.ensembles + 2
    assert (found.twice_s, found.leaked) == (0.0, 0)


def test_simulation_detects_double_runs_when_loss_timeout_is_below_the_lease(monkeypatch):
    for module in (leases, orchestrator):
        monkeypatch.setattr(module, "LOST_TIMEOUT", timedelta(seconds=10))
    found = Hours(replace(SMALL, cuts=1.0), 1).run()
    assert found.twice_s > 0


def test_lying_providers_cost_extra_rounds_but_lose_no_service():
    found = Hours(replace(SMALL, liars=0.3), 1).run()
    assert found.rounds > Hours(SMALL, 1).run().rounds + 5
    assert (found.never, found.twice_s, found.leaked) == (0, 0.0, 0)
