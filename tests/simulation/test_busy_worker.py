"""A worker in the middle of long work, when it stops, or when its broker or its beat is away."""

from capabilities.config.numbers import NUMBERS
from tests.support.simulation.ensembles import make_allocation, make_ensemble, make_job, make_service


def list_attempts(deployment):
    return [(instance.status, instance.attempt) for instance in deployment.instances]


def test_pull_that_a_stop_interrupts_stays_due_and_costs_no_attempt(world):
    home = world.add_site("home")
    home.engine.pull_s = 600
    job = home.deploy(make_job())
    world.run_for(3)

    home.stop()
    assert list_attempts(job) == [("pending", 1)]
    home.engine.pull_s = 1
    home.start()

    job.wait_for("Completed", within_s=10)
    assert list_attempts(job) == [("completed", 1)]


def test_stop_of_the_worker_does_not_cut_a_grace_period_short(world):
    home = world.add_site("home")
    service = home.deploy(make_service("trap '' TERM; sleep 1000"))
    service.wait_for("Running")
    service.stop(GraceSeconds=600)
    world.run_for(2)

    home.stop()
    home.start()
    world.run_for(5)
    [container] = service.running
    container.exit(0)

    service.wait_for("Completed", within_s=10)
    assert list_attempts(service) == [("terminated", 1)]


def test_hanging_pulls_delay_no_stop_and_no_other_person(world):
    home = world.add_site("home")
    home.add_user("kim")
    service = home.deploy(make_service())
    service.wait_for("Running")
    home.engine.pull_s = 600
    task = make_allocation("task", image="hanging:1", cores=0.01)
    task["resources"] |= {"ram": {"size": "32MiB"}, "disk": {"size": "32MiB"}}
    crowd = home.deploy(
        make_ensemble({f"task{number}": task for number in range(NUMBERS.starts_at_once + 1)})
    )
    world.run_for(2)

    service.stop()
    service.wait_for("Completed", within_s=2)
    home.deploy(make_job(), user="kim").wait_for("Completed", within_s=4)
    assert not crowd.containers
    crowd.stop()
    crowd.wait_for("Completed", within_s=10)


def test_container_that_ends_while_the_broker_is_away_is_collected_when_it_is_back(world):
    home = world.add_site("home")
    job = home.deploy(make_job("sleep 600"))
    job.wait_for("Running")
    # Without beat, only the sweeps that a worker sends at its connection can find the end.
    home.broker.has_beat = False

    home.broker.stop()
    job.running[0].exit(137)
    world.run_for(5)
    assert job.status == "Running"
    home.broker.start()

    job.wait_for("Failed", within_s=5)
    assert [instance.exit_code for instance in job.instances] == [137]
