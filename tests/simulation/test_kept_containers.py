"""How long a node keeps the stopped container of a service with `keep_container`, and how it counts its files."""

from datetime import timedelta

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.models import Deployment
from node.models import KeptContainer, Node
from tests.support import runner
from tests.support.simulation.ensembles import make_service

EXECUTION = {"type": "docker", "image": "db:1", "keep_container": True}


def reconcile(home):
    with home:
        runner.reconcile_executions(Node.objects.get())


def list_kept_bytes(home):
    with home:
        return [kept.size_bytes for kept in KeptContainer.objects.all()]


@pytest.fixture
def home(world):
    return world.add_site("home")


@pytest.fixture
def service(home):
    service = home.deploy(make_service(execution=EXECUTION, failure_recovery="stay_down"))
    service.wait_for("Running")
    service.running[0].disk_bytes = 2000
    return service


def test_container_of_a_crashed_service_is_removed_when_it_expires(home, service):
    service.running[0].exit(3)
    service.wait_for("Failed")
    reconcile(home)
    assert home.engine.containers

    with home:
        Deployment.objects.update(completed_at=timezone.now() - timedelta(seconds=NUMBERS.crashed_kept_s))
    reconcile(home)

    assert not home.engine.containers and list_kept_bytes(home) == []


def test_reconciliation_corrects_the_records_of_kept_containers(home, service):
    service.stop()
    service.wait_for("Completed")
    with home:
        KeptContainer.objects.all().delete()

    reconcile(home)
    assert list_kept_bytes(home) == [2000]

    home.engine.containers.clear()
    reconcile(home)
    assert list_kept_bytes(home) == []


@pytest.mark.parametrize("end", ["deleted", "offboarded"])
def test_kept_container_is_removed_at_once_when_nobody_can_start_it(world, home, service, end):
    service.stop()
    service.wait_for("Completed")
    assert home.engine.containers

    if end == "deleted":
        home.invoke("/dms/node/deployment/delete", ID=service.id)
    else:
        home.invoke("/dms/node/onboarding/offboard")

    world.run_until(lambda: not home.engine.containers, 1)
    assert list_kept_bytes(home) == []


def test_container_that_ran_on_after_its_instance_had_ended_is_stopped_and_kept(world, home, service):
    with home:
        service.row.instances.update(status="terminated", ended_at=timezone.now())

    reconcile(home)

    world.run_until(lambda: not service.running, 30)
    assert home.engine.containers
