"""Work for another site that is cancelled, or misses its deadline, in each phase. Nothing may be left of it."""

import time

import pytest

from tests.support.simulation.ensembles import make_service

# Each message takes so long, so that every phase lasts.
DELAY_S = 0.2


@pytest.fixture
def sites(world):
    home, pc = world.add_pool("home", "pc")
    world.network.intercept("/dms/*", delay_s=DELAY_S)
    return home, pc


def stay_unhealthy(container):
    container.is_healthy = False
    time.sleep(600)


def holds_nothing(site):
    free, offered = (
        site.invoke(f"/dms/node/resources/{kind}")["Resources"] for kind in ("free", "onboarded")
    )
    return not site.engine.running and (free["cpu"], free["ram"]) == (offered["cpu"], offered["ram"])


@pytest.mark.parametrize("phase", ["Preparing", "Committing", "Provisioning", "Running"])
def test_cancelled_deployment_ends_and_frees_the_other_site(world, sites, phase):
    home, pc = sites
    service = home.deploy(make_service(on=pc))
    service.wait_for(phase)

    service.stop()

    service.wait_for("Completed", within_s=10)
    world.run_for(4 * DELAY_S)
    assert holds_nothing(pc)


@pytest.mark.parametrize("deadline_s", [0.3, 2])
def test_missed_deadline_fails_the_deployment_and_frees_the_other_site(world, sites, deadline_s):
    home, pc = sites
    world.programs["sick"] = stay_unhealthy
    check = {"type": "command", "exec": ["check"], "interval": "1s", "start_period": "60s"}
    service = home.deploy(make_service(on=pc, image="sick", healthcheck=check), DeadlineSeconds=deadline_s)

    service.wait_for("Failed", within_s=30)

    assert "the deadline passed" in service.row.reason
    world.run_for(4 * DELAY_S)
    assert holds_nothing(pc)
