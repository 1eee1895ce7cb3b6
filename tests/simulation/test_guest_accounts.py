"""The job of a guest account waits for its lender's machine, continues by itself, and never runs at a partner."""

import pytest

from capabilities.rules.refusal import Refusal
from deployments.models import BidRequest
from tests.support.guest_accounts import make_guest_account
from tests.support.simulation.ensembles import make_job
from tests.support.simulation.trainer import list_steps, train

GUEST = "lena"
PAUSE = "/dms/node/onboarding/lending/pause"


def add_guest(world, site):
    world.programs["trainer"] = train
    with site:
        make_guest_account(GUEST)
    return site


def make_training(*, keeps_container=False, **fields):
    tree = make_job(image="trainer", results="/out", **fields)
    if keeps_container:
        tree["allocations"]["main"]["execution"]["keep_container"] = True
    return tree


def start_training(site, **options):
    job = site.deploy(make_training(**options), user=GUEST)
    job.wait_for("Running")
    site.world.run_for(2)
    return job


def expect_resume(job, last_step):
    """Wait until the job runs again, and has gone on from its last step."""
    job.site.world.run_until(lambda: job.running and list_steps(job.running[0])[-1:] > [last_step + 1], 90)
    job.wait_for("Running")
    steps = [step for container in job.containers for step in list_steps(container)]
    assert steps.count(0) == 1 and last_step > 0


def wait_for_stop(job):
    """Return the last step, once nothing has run for a while."""
    world = job.site.world
    world.run_until(lambda: not job.running, 15)
    starts = len(job.containers)
    world.run_for(40, step_s=4)
    assert not job.running and len(job.containers) == starts
    return list_steps(job.containers[-1])[-1]


@pytest.fixture
def pc(world):
    return add_guest(world, world.add_site("pc"))


def test_job_continues_after_a_game_and_a_reboot(pc):
    job = start_training(pc)

    pc.invoke(PAUSE, Now=True)
    last_step = wait_for_stop(job)
    pc.invoke(PAUSE, Pause=False)
    expect_resume(job, last_step)

    pc.switch_off()
    last_step = wait_for_stop(job)
    pc.start()
    expect_resume(job, last_step)


def test_evicted_job_waits_through_a_reboot_during_the_game(pc):
    job = start_training(pc)
    pc.invoke(PAUSE, Now=True)
    wait_for_stop(job)

    pc.switch_off()
    pc.start()
    last_step = wait_for_stop(job)
    pc.invoke(PAUSE, Pause=False)

    expect_resume(job, last_step)


def test_job_that_is_evicted_during_its_launch_starts_afterwards(world, pc):
    pc.engine.pull_s = 5
    job = pc.deploy(make_training(), user=GUEST)
    job.wait_for("Provisioning")

    pc.invoke(PAUSE, Now=True)
    world.run_for(40, step_s=4)
    assert not job.containers and job.status not in ("Failed", "Completed")

    pc.invoke(PAUSE, Pause=False)
    job.wait_for("Running")


def test_start_of_a_stopped_job_waits_for_the_end_of_a_pause(pc):
    job = start_training(pc)
    job.stop(user=GUEST)
    job.wait_for("Completed")
    pc.invoke(PAUSE)

    job.start(user=GUEST)
    last_step = wait_for_stop(job)
    pc.invoke(PAUSE, Pause=False)

    expect_resume(job, last_step)


def test_kept_container_keeps_its_place_through_a_game_and_a_start_during_a_pause(pc):
    job = start_training(pc, keeps_container=True)

    def expect_same_instance_after_pause():
        wait_for_stop(job)
        pc.invoke(PAUSE, Pause=False)
        job.wait_for("Running")
        assert job.running and len(job.instances) == 1

    pc.invoke(PAUSE, Now=True)
    expect_same_instance_after_pause()

    job.stop(user=GUEST)
    job.wait_for("Completed")
    pc.invoke(PAUSE)
    job.start(user=GUEST)
    expect_same_instance_after_pause()


def test_job_never_runs_at_a_partner_of_the_lender(world):
    pc, partner = world.add_pool(pc={"cores": 1}, partner={"cores": 8})
    job = start_training(add_guest(world, pc))

    for tree in (make_training(cores=4), make_training(on=partner)):
        refused = pc.deploy(tree, user=GUEST)
        refused.wait_for("Failed")
        assert "partner" not in str(refused.row.reasons)
        assert not pc.invoke("/dms/node/deployment/plan", user=GUEST, Ensemble=tree)["placeable"]
    with pytest.raises(Refusal, match="is a guest here"):
        job.move(partner)
    pc.invoke(PAUSE, Now=True)
    wait_for_stop(job)

    assert not partner.engine.history
    with partner:
        assert not BidRequest.objects.exists()
    pc.deploy(make_training(cores=4)).wait_for("Running")
