"""Sites that are killed, starved or without a broker. Nothing runs twice, and nothing is left behind."""

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.models import Job
from tests.support.simulation.ensembles import make_job, make_service

REDEPLOY = {"failure_recovery": "redeploy"}
INSTANCE = "SELECT 1 FROM deployments_allocation WHERE"


@pytest.fixture
def sites(world):
    return world.add_pool("home", "pc")


def holds_nothing(site):
    return not site.engine.containers and not site.database.query(
        "SELECT 1 FROM node_reservation WHERE deployment_id != ''"
    )


@pytest.mark.parametrize(
    ("victims", "phase"),
    [
        ("home", "Preparing"),
        pytest.param("pc", "Committing", marks=pytest.mark.soak),
        ("home pc", "Provisioning"),
        pytest.param("home", "Running", marks=pytest.mark.soak),
        pytest.param("pc", "ShuttingDown", marks=pytest.mark.soak),
    ],
)
def test_service_runs_once_whichever_site_is_killed_in_a_phase(world, sites, victims, phase):
    home, pc = sites
    world.network.intercept("/dms/*", delay_s=0.2)
    service = home.deploy(make_service(on=pc))
    if phase == "ShuttingDown":
        service.wait_for("Running")
        service.stop()
    service.wait_for(phase)
    world.run_for(0.1)

    killed = [site for site in sites if site.name in victims.split()]
    for site in killed:
        site.crash()
    world.run_for(1)
    for site in killed:
        site.start()

    if phase != "ShuttingDown":
        service.wait_for("Running")
        service.stop()
    service.wait_for("Completed")
    world.run_until(lambda: holds_nothing(pc))
    assert len(service.containers) == 1


@pytest.mark.parametrize("victim", ["home", "standby"])
def test_failover_ends_with_one_primary_whichever_site_is_killed(world, victim):
    home, *lenders = world.add_pool(home={"cores": 0}, first={}, second={})
    service = home.deploy(make_service(node={"redundancy": 1}))
    service.wait_for("Running")
    (primary,) = service.machines
    (standby,) = (lender for lender in lenders if lender is not primary)
    world.run_until(lambda: standby.database.query(f"{INSTANCE} desired = 'standby'"))
    world.network.intercept("/dms/*", delay_s=0.2)

    world.network.partition(primary)
    world.run_until(lambda: home.database.query(f"{INSTANCE} round > 1 AND desired = 'run'"))
    killed = home if victim == "home" else standby
    killed.crash()
    world.run_for(1)
    killed.start()
    world.network.heal()

    world.run_until(lambda: service.status == "Running" and standby.engine.running)
    world.run_until(lambda: primary.database.query(f"{INSTANCE} desired = 'standby'"))
    old, new = service.containers
    assert service.running == [new] and old.ended_at_s <= new.started_at_s


def test_service_outlasts_its_lease_while_both_brokers_are_down(world, sites):
    home, pc = sites
    service = home.deploy(make_service(on=pc, node=REDEPLOY))
    service.wait_for("Running")

    for site in sites:
        site.broker.stop()
    world.run_for(NUMBERS.part_lost_s + 5)
    with pc:
        assert (timezone.now() - Job.objects.get().confirmed_at).total_seconds() < NUMBERS.job_lease_s
    for site in sites:
        site.broker.start()
    world.run_for(2 * NUMBERS.sites_sweep_s)

    assert service.status == "Running" and service.running == service.containers
    assert not home.database.query("SELECT text FROM deployments_deploymentevent WHERE kind = 'recovery'")


def test_lender_without_a_broker_ends_a_service_before_it_could_be_placed_again(world, sites):
    home, pc = sites
    service = home.deploy(make_service(on=pc, node=REDEPLOY))
    service.wait_for("Running")

    pc.broker.stop()
    home.crash()

    world.run_until(lambda: not service.running, NUMBERS.part_lost_s)
    (reason,) = world.run_until(
        lambda: pc.database.query("SELECT reason FROM deployments_deployment WHERE status = 'Failed'"), 5
    )
    assert reason[0].startswith("its managing site was silent")


def test_starved_sites_finish_their_work_and_take_nothing_for_lost(world, sites):
    home, pc = sites
    work = [home.deploy(make_job(on=site)) for site in sites]
    service = home.deploy(make_service(on=pc, node=REDEPLOY))

    # The sites take turns, so each message waits for seconds.
    while world.now_s < NUMBERS.part_lost_s + 4:
        for site in sites:
            site.freeze()
            world.run_for(2)
            site.thaw()

    assert [job.status for job in work] == ["Completed"] * 2 and service.status == "Running"
    assert [len(deployment.containers) for deployment in (*work, service)] == [1, 1, 1]
    assert [text for text in service.timeline if "lost" in text or "silent" in text] == []
