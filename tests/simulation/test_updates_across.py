"""Updates of a service on other sites: what they leave alone, and how they end when something fails meanwhile."""

from itertools import pairwise, product

import pytest

from capabilities.config.numbers import NUMBERS
from tests.support.simulation.ensembles import make_allocation, make_ensemble, make_service

DATA = [{"type": "local", "src": "data", "mount_destination": "/data"}]
INSTANCE = "SELECT 1 FROM deployments_allocation WHERE "
# Each query finds a row from the beginning of its phase on.
PHASES = {
    "bids": "SELECT 1 FROM deployments_update",
    "preparation": INSTANCE + "round > 1 AND desired != 'hold'",
    "gap": INSTANCE + "round = 1 AND name = 'db' AND desired = 'retire'",
    "beside": INSTANCE + "round > 1 AND name = 'web' AND desired = 'run'",
    "hand-over": INSTANCE + "round = 1 AND name = 'web' AND desired = 'retire'",
}
CHOSEN = [("home", "gap"), ("lender", "beside")]
FAILURES = [
    pytest.param(*case, marks=() if case in CHOSEN else pytest.mark.soak)
    for case in product(("home", "lender", "link", "engine"), PHASES)
]


def list_containers(deployment, name):
    return [container for container in deployment.containers if get_name(container) == name]


def get_name(container):
    return container.request.allocation_id.partition("~")[0].rpartition(".")[2]


def list_running_images(deployment):
    return sorted((get_name(container), container.request.workload.image) for container in deployment.running)


def has_overlap(containers):
    return any(earlier.ended_at_s > later.started_at_s for earlier, later in pairwise(containers))


def count_reservations(site):
    return len(site.database.query("SELECT 1 FROM node_reservation WHERE deployment_id != ''"))


def wait_for_update(deployment):
    """Return the state in which the newest update has ended."""
    query = deployment.site.database.query
    deployment.site.world.run_until(
        lambda: query("SELECT 1 FROM deployments_deployment WHERE update_id IS NULL AND status = 'Running'")
    )
    return query("SELECT state FROM deployments_update ORDER BY created_at")[-1][0]


def make_shop(image, on):
    allocations = {
        "db": make_allocation("service", image=image, cores=0.5, volume=DATA),
        "web": make_allocation("service", image=image, cores=0.5, depends_on=["db"]),
        "keep": make_allocation("service", cores=0.5),
    }
    return make_ensemble(allocations, on=on)


@pytest.mark.parametrize(("victim", "phase"), FAILURES)
def test_update_ends_with_one_version_whatever_fails(world, victim, phase):
    home, pc = world.add_pool("home", "pc")
    shop = home.deploy(make_shop("app:1", pc))
    shop.wait_for("Running")
    world.network.intercept("/dms/*", delay_s=0.1)
    shop.update(make_shop("app:2", pc))
    world.run_until(lambda: home.database.query(PHASES[phase]))

    fail, recover = {
        "home": (home.crash, home.start),
        "lender": (pc.crash, pc.start),
        "link": (lambda: world.network.partition(pc), world.network.heal),
        "engine": (pc.engine.restart, lambda: None),
    }[victim]
    fail()
    world.run_for(2)
    recover()

    image = "app:2" if wait_for_update(shop) == "done" else "app:1"
    world.run_until(lambda: list_running_images(shop) == [("db", image), ("keep", "app:1"), ("web", image)])
    assert not has_overlap(list_containers(shop, "db"))
    assert victim == "engine" or len(list_containers(shop, "keep")) == 1


def test_update_adds_and_removes_allocations_without_touching_the_others(world):
    home, first, second = world.add_pool(home={"cores": 0}, first={}, second={})

    def spread(**nodes):
        return {
            "allocations": {
                name: make_allocation("service") for _, names in nodes.values() for name in names
            },
            "nodes": {
                node: {"allocations": list(names), "peer": site.peer_id}
                for node, (site, names) in nodes.items()
            },
        }

    service = home.deploy(spread(n=(first, "a"), m=(second, "b")))
    service.wait_for("Running")

    service.update(spread(n=(first, "ac"), k=(second, "d")))

    assert wait_for_update(service) == "done"
    for site, names in ((first, "ac"), (second, "d")):
        assert sorted(map(get_name, site.engine.running)) == list(names)
        assert count_reservations(site) == len(names)
    assert sorted(map(get_name, service.containers)) == list("abcd")


def test_full_lender_accepts_an_update_and_its_rollback_on_the_same_port(world):
    home, pc = world.add_pool("home", "pc")
    pc.invoke("/dms/allowance/give", Allowance="public_ports")

    def make_version(script):
        return make_service(
            script, on=pc, cores=4, node={"ports": [{"public": 0, "private": 80, "allocation": "main"}]}
        )

    service = home.deploy(make_version("echo 1; sleep 900"))
    service.wait_for("Running")
    ports = service.instances[0].ports

    service.update(make_version("echo 2; sleep 900"))
    assert wait_for_update(service) == "done"
    service.update(make_version("exit 7"))
    assert wait_for_update(service) != "done"

    assert service.read_log()["Stdout"] == "2\n" and not has_overlap(service.containers)
    assert [instance.ports for instance in service.instances if instance.current] == [ports]


@pytest.mark.parametrize("recovery", [pytest.param("stay_down", marks=pytest.mark.soak), "redeploy"])
def test_partition_during_an_update_runs_nothing_twice(world, recovery):
    home, *lenders = world.add_pool(home={"cores": 0}, first={}, second={})

    def make_version(image):
        return make_service(image=image, node={"failure_recovery": recovery}, update={"order": "stop-first"})

    service = home.deploy(make_version("app:1"))
    service.wait_for("Running")
    (old,), (lender,) = service.running, service.machines
    old.stop_delay_s, old.on_stop = 5, lambda: world.network.partition(lender)

    service.update(make_version("app:2"))
    world.run_until(lambda: not old.is_running)
    world.run_for(NUMBERS.part_lost_s + 2, step_s=2)
    world.network.heal()

    wait_for_update(service)
    world.run_until(lambda: sum(map(count_reservations, lenders)) == len(service.running) == 1)
    assert not has_overlap(service.containers)


def test_version_with_a_missing_image_leaves_the_running_container_alone(world):
    home, pc = world.add_pool("home", "pc")
    pc.engine.missing_images.add("app:2")
    service = home.deploy(make_service(on=pc))
    service.wait_for("Running")

    service.update(make_service(on=pc, image="app:2"))

    assert wait_for_update(service) != "done"
    assert service.running == service.containers
    assert "app:2 does not exist" in " ".join(service.timeline)
