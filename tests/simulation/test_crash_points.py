"""A site that is killed just after each lasting change loses nothing, repeats nothing, and leaves nothing behind."""

import pytest

from tests.support.simulation.consistency import iter_bookkeeping_problems, wait_until_settled
from tests.support.simulation.ensembles import make_allocation, make_ensemble
from workers.executors.base import Cause

LIMIT = {"max": 2, "within": "10m", "backoff": "1s"}
CHECK = {"type": "command", "exec": ["true"], "interval": "1s"}
PORTS = {"ports": [{"public": 0, "private": 80, "allocation": "a"}]}
STATE = """
    SELECT id, status, desired, '', '' FROM deployments_deployment UNION ALL
    SELECT id, status || desired || health, attempt, execution_id, (prepared_at IS NULL) || (up_at IS NULL)
    FROM deployments_allocation UNION ALL
    SELECT allocation_id, state, '', '', '' FROM node_reservation
"""


class Killer:
    """Kills and restarts a site whenever its rows and containers reach a state that they have not had before."""

    def __init__(self, site):
        self.site, self.seen = site, set()
        site.database.on_commit = site.engine.on_call = self.kill_if_new

    def kill_if_new(self):
        site = self.site
        containers = tuple(container.execution.state for container in site.engine.containers.values())
        state = (*site.database.query(STATE), containers, len(site.engine.networks))
        if state not in self.seen and site.is_up:
            self.seen.add(state)
            site.world.scheduler.errors += map(AssertionError, iter_bookkeeping_problems(site))
            site.crash()
            site.start()


@pytest.fixture
def site(world):
    site = world.add_site("home", cores=2)
    killer = Killer(site)
    yield site
    assert len(killer.seen) > 10


def make_service(policy="", **fields):
    recovery = {"failure_recovery": policy, "restart": LIMIT} if policy else {}
    return make_allocation("service", cores=0.2, **recovery | fields)


def list_names(containers):
    return [container.request.allocation_id.rpartition(".")[2].partition("~")[0] for container in containers]


def wait_for_starts(deployment, count):
    deployment.site.world.run_until(lambda: len(deployment.containers) >= count, what=f"{count} starts")
    wait_until_settled(deployment.site.world)


def stop_and_check(deployment, names):
    deployment.stop()
    wait_until_settled(deployment.site.world)
    assert deployment.status == "Completed"
    assert list_names(deployment.containers) == names


def test_chain_of_tasks_runs_each_task_once(site):
    tasks = {"a": make_allocation("task"), "b": make_allocation("task", depends_on=["a"], results="/out")}
    chain = site.deploy(make_ensemble(tasks))

    chain.wait_for("Completed")
    wait_until_settled(site.world)

    assert list_names(chain.containers) == ["a", "b"]


@pytest.mark.release
def test_failed_task_is_retried_once(site):
    job = site.deploy(make_ensemble({"a": make_allocation("task", "exit 1", retry=1)}))

    job.wait_for("Failed")
    wait_until_settled(site.world)

    assert list_names(job.containers) == ["a", "a"]


@pytest.mark.parametrize(
    ("policy", "restarted"),
    [
        pytest.param("one_for_one", ["a"], marks=pytest.mark.release),
        pytest.param("one_for_all", ["a", "b"], marks=pytest.mark.release),
        pytest.param("rest_for_one", ["a", "b"], marks=pytest.mark.soak),
    ],
)
def test_unhealthy_service_is_restarted_once(site, policy, restarted):
    services = {"a": make_service(policy, healthcheck=CHECK), "b": make_service(policy, depends_on=["a"])}
    shop = site.deploy(make_ensemble(services, node=PORTS))
    wait_for_starts(shop, 2)

    shop.containers[0].is_healthy = False
    wait_for_starts(shop, 2 + len(restarted))

    stop_and_check(shop, ["a", "b", *restarted])


@pytest.mark.release
def test_supervisor_restarts_its_children_once(site):
    services = {name: make_service(restart=LIMIT) for name in "ab"}
    shop = site.deploy(
        make_ensemble(services, supervisor={"strategy": "AllForOne", "allocations": ["a", "b"]})
    )
    wait_for_starts(shop, 2)

    site.engine.remove(shop.containers[0].request.execution_id)
    wait_for_starts(shop, 4)

    assert sorted(list_names(shop.running)) == ["a", "b"]
    assert len(shop.containers) == 4


@pytest.mark.release
def test_update_replaces_the_service_once(site):
    shop = site.deploy(make_ensemble({"a": make_service()}, node=PORTS))
    wait_for_starts(shop, 1)

    shop.update(make_ensemble({"a": make_service(image="app:2")}, node=PORTS))
    wait_for_starts(shop, 2)

    assert [container.request.workload.image for container in shop.running] == ["app:2"]
    stop_and_check(shop, ["a", "a"])


@pytest.mark.release
def test_replacement_starts_after_its_predecessor_has_ended(site):
    old = site.deploy(make_ensemble({"a": make_service()}), Name="shop")
    wait_for_starts(old, 1)

    new = site.deploy(make_ensemble({"a": make_service(image="app:2")}), Name="shop", Replace=True)
    wait_for_starts(new, 1)

    assert old.containers[0].execution.cause is Cause.STOPPED
    assert old.containers[0].ended_at_s < new.containers[0].started_at_s
    stop_and_check(new, ["a"])


@pytest.mark.release
def test_queued_job_starts_once_there_is_room(site):
    jobs = [
        site.deploy(make_ensemble({"a": make_allocation("task", cores=1.5)}), Queue=True) for _ in range(2)
    ]

    for job in jobs:
        job.wait_for("Completed")

    first, second = site.engine.history
    assert first.ended_at_s < second.started_at_s
