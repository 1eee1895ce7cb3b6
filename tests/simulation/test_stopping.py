"""A stop takes effect while a deployment waits for a timer."""

from tests.support.simulation.ensembles import make_job, make_service


def test_stop_ends_a_task_during_the_pause_before_its_restart(world):
    restart = {"max": 9, "within": "10m", "backoff": "5m", "backoff_max": "5m"}
    job = world.add_site("home").deploy(make_job("exit 3", failure_recovery="one_for_one", restart=restart))
    world.run_until(lambda: any(instance.restart_at for instance in job.instances), 5)

    job.stop()

    job.wait_for("Completed", "Failed", within_s=2)
    assert len(job.containers) == 1


def test_repeated_stop_is_recorded_once_and_keeps_the_grace_period(world):
    service = world.add_site("home").deploy(make_service("trap '' TERM; sleep 1000"))
    service.wait_for("Running")

    service.stop(GraceSeconds=3)
    world.run_for(1)
    service.stop()

    assert (service.status, len(service.running)) == ("ShuttingDown", 1)
    service.wait_for("Completed", within_s=3)
    with service.site:
        assert service.row.events.filter(kind="shutdown").count() == 1
