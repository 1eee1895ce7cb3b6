"""Allocations on several sites start in the order of their conditions, and those of a group together."""

import time

from tests.support.simulation.ensembles import make_allocation, make_ensemble

WARM_UP_S = 3
HEALTHCHECK = {"type": "command", "exec": ["check"], "interval": "1s", "retries": 60}


def warm_up_and_serve(container):
    container.is_healthy = False
    time.sleep(WARM_UP_S)
    container.is_healthy = True
    container.has_ended.wait()


def get_rank(container):
    return next(entry for entry in container.request.workload.environment if entry.startswith("DMS_RANK="))


def test_conditions_hold_between_sites_at_each_start(world):
    world.programs["db"] = warm_up_and_serve
    home, pc = world.add_pool("home", "pc")
    allocations = {
        "migrate": make_allocation("task", "sleep 2", ready_when="completed"),
        "db": make_allocation(
            "service", image="db", healthcheck=HEALTHCHECK, wait_for={"migrate": "completed"}
        ),
        "web": make_allocation("service", wait_for={"db": "healthy"}),
    }
    machines = {"migrate": pc, "db": home, "web": pc}
    nodes = {name: {"allocations": [name], "peer": machine.peer_id} for name, machine in machines.items()}

    shop = home.deploy({"allocations": allocations, "nodes": nodes})
    world.run_until(lambda: len(shop.containers) == 3)
    shop.stop()
    shop.wait_for("Completed")
    shop.start()
    world.run_until(lambda: len(shop.running) == 2)

    (migrate, *webs), dbs = pc.engine.history, home.engine.history
    assert migrate.ended_at_s <= dbs[0].started_at_s
    assert [web.started_at_s >= db.started_at_s + WARM_UP_S for db, web in zip(dbs, webs, strict=True)] == [
        True
    ] * 2


def test_group_across_sites_ends_as_a_whole_before_it_starts_again(world):
    home, pc = world.add_pool("home", "pc")
    work = make_allocation("service", replicas=2, spread=True, group=True, failure_recovery="one_for_one")
    group = home.deploy(make_ensemble({"work": work}))
    group.wait_for("Running")
    (near,), (far,) = home.engine.running, pc.engine.running

    near.stop_delay_s = 3
    far.exit(1)
    world.run_until(lambda: len(group.containers) == 4)

    (new_near,), (new_far,) = home.engine.running, pc.engine.running
    assert far.ended_at_s + 3 <= near.ended_at_s <= min(new_near.started_at_s, new_far.started_at_s)
    assert get_rank(near) == get_rank(new_near) != get_rank(far) == get_rank(new_far)
