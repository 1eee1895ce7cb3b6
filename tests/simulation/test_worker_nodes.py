"""A worker node that is lost, returns, or is given up."""

import pytest

from capabilities.rules.refusal import Refusal
from node.models import Node
from tests.support.simulation.ensembles import make_service


@pytest.fixture
def machines(world):
    """A host that offers nothing, and its worker node."""
    home = world.add_site("home", cores=0)
    return home, home.add_worker("rack")


def deploy_services(world, site, *trees):
    services = [site.deploy(tree) for tree in trees]
    world.run_until(lambda: all(service.status == "Running" for service in services))
    return services


def wait_for_loss(world, site, worker):
    def is_lost():
        with site:
            return Node.objects.get(pk=worker.node_id).lost_at

    world.run_until(is_lost, within_s=30)


def test_returning_node_keeps_fails_and_removes_what_lasted_ended_and_was_stopped(world, machines):
    home, worker = machines
    lasting, ending, unwanted = deploy_services(world, home, *[make_service(on=worker)] * 3)
    worker.crash()
    wait_for_loss(world, home, worker)
    plan = home.invoke("/dms/node/deployment/plan", Ensemble=make_service(on=worker))
    assert "presence" in {reason["check"] for reason in plan["reasons"]}
    ending.running[0].exit(1)
    unwanted.stop()
    unwanted.wait_for("Completed")

    worker.start()

    ending.wait_for("Failed")
    world.run_until(lambda: any("is back" in line for line in lasting.timeline))
    assert any("is lost" in line for line in lasting.timeline)
    world.run_until(lambda: worker.engine.running == lasting.containers, within_s=10)


def test_forced_removal_moves_movable_work_and_fails_the_rest(world, machines):
    home, worker = machines
    movable, fixed = deploy_services(
        world, home, make_service(node={"failure_recovery": "redeploy"}), make_service()
    )
    spare = home.add_worker("spare")
    worker.stop()
    with pytest.raises(Refusal):
        home.invoke("/dms/node/workers/end", Node="rack")

    assert home.invoke("/dms/node/workers/end", Node="rack", Force=True)["Allocations"] == 2

    world.run_until(lambda: spare in movable.machines, within_s=15)
    fixed.wait_for("Failed", within_s=5)
    assert "was given up" in fixed.row.reason
    worker.start()
    world.run_until(lambda: not worker.engine.running, within_s=10)


def test_room_that_a_worker_frees_goes_to_the_queue_at_once(world, machines):
    home, worker = machines
    (first,) = deploy_services(world, home, make_service(on=worker, cores=4))
    second = home.deploy(make_service(on=worker, cores=4), Queue=True)
    world.run_for(3)
    assert not second.containers

    first.stop()

    second.wait_for("Running", within_s=2)
