"""What an unhealthy service does to a launch, to an update, and to the services around it."""

import time

import pytest

from tests.support.simulation.ensembles import make_allocation, make_ensemble, make_service

CHECK = {"type": "command", "exec": ["check"], "interval": "1s", "retries": 2}


def stay_unhealthy(container):
    container.is_healthy = False
    time.sleep(3_600)


@pytest.fixture
def home(world):
    world.programs["ill"] = stay_unhealthy
    return world.add_site("home")


def test_missed_deadline_names_the_unhealthy_service_and_its_last_check(home):
    database = make_allocation("service", image="ill", healthcheck=CHECK | {"start_period": "10m"})
    ensemble = make_ensemble({"db": database, "app": make_allocation("task", depends_on=["db"])})
    deployment = home.deploy(ensemble, DeadlineSeconds=5)

    deployment.wait_for("Failed")

    assert "waited for db (not healthy: exit code 1 after " in deployment.row.reason
    assert deployment.row.reasons[0]["check"] == "health" and len(deployment.containers) == 1


def test_unhealthy_version_is_rolled_back_while_the_old_one_serves(world, home):
    service = home.deploy(make_service(healthcheck=CHECK))
    service.wait_for("Running")
    old = service.running

    service.update(make_service(image="ill", healthcheck=CHECK))

    world.run_until(lambda: len(service.containers) > 1 and service.status == "Running")
    assert service.running == old
    assert "unhealthy" in " ".join(service.timeline)


def test_service_that_keeps_exiting_fails_at_its_restart_limit_and_leaves_nothing(home):
    restart = {"max": 1, "backoff": "1s"}
    service = home.deploy(make_service("exit 3", failure_recovery="one_for_one", restart=restart))

    service.wait_for("Failed")

    assert [container.execution.exit_code for container in service.containers] == [3, 3]
    assert not home.engine.containers and not home.database.query("SELECT 1 FROM node_reservation")
