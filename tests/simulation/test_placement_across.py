"""Which of several sites gets the work, and what happens when sites compete for room."""

import pytest

from capabilities.config.numbers import NUMBERS
from node.profile.rules.money import Rates
from tests.support.simulation.ensembles import make_allocation, make_job, make_service

CAPABILITY = "/dms/node/capability/set"
PLAN = "/dms/node/deployment/plan"


def make_services(**nodes):
    """Return an ensemble with one small service on each node, of the node's name."""
    return {
        "allocations": {name: make_allocation("service", cores=0.1) for name in nodes},
        "nodes": {name: {"allocations": [name], **spec} for name, spec in nodes.items()},
    }


def get_placement(deployment):
    manifest = deployment.site.invoke("/dms/node/deployment/manifest", ID=deployment.id)["Manifest"]
    return {name: node["peer"] for name, node in manifest["nodes"].items()}


@pytest.fixture
def sites(world):
    return world.add_pool("home", "first", "second")


def test_plan_and_deployment_respect_locations_and_pins(sites):
    home, first, second = sites
    for site, continent, country in ((home, "NA", "US"), (first, "EU", "DE"), (second, "AS", "CN")):
        site.invoke(CAPABILITY, Location={"continent": continent, "country": country})
    tree = make_services(
        asia={"location": {"accept": [{"continent": "AS", "country": "CN"}]}},
        neither={"location": {"reject": [{"continent": "NA"}, {"continent": "AS"}]}},
        pinned={"peer": second.peer_id},
    )
    expected = {"asia": second.peer_id, "neither": first.peer_id, "pinned": second.peer_id}

    plan = home.invoke(PLAN, Ensemble=tree)
    deployment = home.deploy(tree)
    deployment.wait_for("Running")

    assert {row["subject"]: row["peer_id"] for row in plan["placements"]} == expected
    assert get_placement(deployment) == expected
    nowhere = home.deploy(make_services(africa={"location": {"accept": [{"continent": "AF"}]}}))
    nowhere.wait_for("Failed")
    assert "places that the deployment accepts" in nowhere.row.reason


def test_weight_of_the_price_chooses_the_cheapest_site(sites):
    home, first, second = sites
    for site, price in ((home, "0.90 EUR"), (first, "0.50 EUR"), (second, "0.10 EUR")):
        site.invoke(CAPABILITY, Price=Rates.parse(price).document())

    plan = home.invoke(PLAN, Ensemble=make_services(cheap={}) | {"weights": {"price": 100}})

    assert [row["peer_id"] for row in plan["placements"]] == [second.peer_id]


def test_work_of_a_lost_site_moves_beside_another_part_which_does_not_notice(world, sites):
    home, first, second = sites
    first.invoke(CAPABILITY, Price=Rates.parse("1 EUR").document())
    tree = make_services(mover={"failure_recovery": "redeploy"}, keeper={"peer": first.peer_id})
    deployment = home.deploy(tree | {"exclude_peers": [home.peer_id], "weights": {"price": 100}})
    deployment.wait_for("Running")
    assert deployment.machines == [first, second]
    (keeper,), (former,) = first.engine.running, second.engine.running

    world.network.partition(second)
    world.run_until(lambda: len(first.engine.running) == 2)
    world.network.heal()
    world.run_until(lambda: not second.engine.containers)
    world.run_for(5)

    replacement = deployment.containers[-1]
    assert former.ended_at_s < replacement.started_at_s
    assert (deployment.running, deployment.status) == ([keeper, replacement], "Running")


def test_stopped_remote_allocation_and_deployment_start_again_on_their_sites(world):
    home, pc = world.add_pool("home", "pc")
    there = {"peer": pc.peer_id}
    deployment = home.deploy(make_services(one=there, two=there, own={"peer": home.peer_id}))
    deployment.wait_for("Running")

    def count_attempts():
        rows = home.invoke("/dms/node/deployment/info", ID=deployment.id)["Allocations"]
        return {row["name"].rpartition(".")[2]: row["attempt"] for row in rows if row["status"] == "running"}

    home.invoke("/dms/node/allocation/stop", ID=deployment.id, AllocationName="one")
    world.run_until(lambda: count_attempts() == {"two": 1, "own": 1})
    world.run_for(1)
    deployment.start()
    world.run_until(lambda: count_attempts() == {"one": 2, "two": 1, "own": 1})

    deployment.stop()
    deployment.wait_for("Completed")
    deployment.start()
    deployment.wait_for("Running")
    assert count_attempts() == {"one": 3, "two": 2, "own": 2}
    assert (len(pc.engine.running), len(home.engine.running)) == (2, 1)


def test_part_on_a_full_site_is_replaced_only_by_one_that_can_run(world):
    home, pc = world.add_pool("home", "pc")
    pc.engine.missing_images.add("missing:1")
    old = home.deploy(make_service(on=pc, cores=4), Name="web")
    old.wait_for("Running")

    failed = home.deploy(make_service(on=pc, cores=4, image="missing:1"), Name="web", Replace=True)
    failed.wait_for("Failed")
    assert f"({old.id[:8]}) keeps running" in failed.row.reason
    assert (old.status, old.running) == ("Running", old.containers)

    new = home.deploy(make_service(on=pc, cores=4, image="app:2"), Name="web", Replace=True)
    new.wait_for("Running")
    assert (old.status, pc.engine.running) == ("Completed", new.containers)


def test_simultaneous_submissions_fill_both_sites_and_all_run(world):
    home, _ = world.add_pool("home", "pc")

    deployments = [home.deploy(make_service(cores=2)) for _ in range(4)]

    world.run_until(lambda: all(deployment.status == "Running" for deployment in deployments))
    assert [len(deployment.containers) for deployment in deployments] == [1] * 4


def test_members_of_a_shared_pool_run_jobs_on_each_other_without_a_link(world):
    founder, member, newcomer = (world.add_site(name) for name in ("founder", "member", "newcomer"))
    founder.pool_with(member, Shared=True)
    member.pool_with(newcomer, Shared=True)
    world.run_for(2 * NUMBERS.gossip_round_s)

    for site, lender in ((founder, newcomer), (newcomer, founder)):
        job = site.deploy(make_job("echo ran", on=lender))
        job.wait_for("Completed")
        assert job.containers == lender.engine.history != []
