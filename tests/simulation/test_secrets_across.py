"""The secret of a service that runs on another site."""

from tests.support.simulation.ensembles import make_service

SET_SECRET = "/dms/node/deployment/secret/set"


def test_restart_gets_the_new_secret_and_keeps_it_while_its_site_is_offline(world):
    home, pc = world.add_pool("home", "pc")
    home.invoke(SET_SECRET, Name="TOKEN", Secret="first-value")
    tree = make_service(on=pc, failure_recovery="one_for_one")
    tree["allocations"]["main"]["execution"]["environment"] = ["T=${secret:TOKEN}"]
    service = home.deploy(tree)
    service.wait_for("Running")

    home.invoke(SET_SECRET, Name="TOKEN", Secret="second-value", Restart=True)
    world.run_until(lambda: len(service.containers) == 2)
    world.run_for(1)
    world.network.partition(home)
    service.running[0].exit(1)
    world.run_until(lambda: len(service.containers) == 3)

    values = [container.request.workload.environment for container in service.containers]
    assert values == [("T=first-value",), ("T=second-value",), ("T=second-value",)]
