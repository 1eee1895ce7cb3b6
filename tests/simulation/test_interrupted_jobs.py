"""A job on two lenders continues from its newest checkpoint after each kind of interruption, and never runs twice."""

from dataclasses import dataclass

import pytest

from capabilities.config.numbers import NUMBERS
from tests.support.simulation.deployment import DeploymentHandle
from tests.support.simulation.ensembles import make_job
from tests.support.simulation.site import Site
from tests.support.simulation.trainer import list_steps, train
from tests.support.simulation.world import World

PAUSE = "/dms/node/onboarding/lending/pause"


@dataclass
class Training:
    world: World
    laptop: Site
    lender: Site  # where the job has begun
    other: Site
    job: DeploymentHandle

    def expect_resume(self, within_s=45):
        """Wait for the second start, which must find the last step of the first. Return its machine."""
        self.world.run_until(lambda: self.job.containers[1:] and self.job.containers[1].log, within_s)
        self.job.wait_for("Running")
        first, second = self.job.containers
        assert first.ended_at_s <= second.started_at_s
        assert list_steps(second)[0] == list_steps(first)[-1] > 0
        (machine,) = self.job.machines
        return machine


@pytest.fixture
def training(world):
    world.programs["trainer"] = train
    laptop, *lenders = world.add_pool(home={"cores": 0}, first={}, second={})
    job = laptop.deploy(make_job(image="trainer", results="/out"))
    job.wait_for("Running")
    world.run_for(1)
    (lender,) = job.machines
    lenders.remove(lender)
    return Training(world, laptop, lender, *lenders, job)


def test_job_waits_for_a_lender_that_is_off_and_continues_there(world, training):
    training.lender.switch_off()
    world.run_for(NUMBERS.part_lost_s + 8, step_s=4)
    assert not training.job.running

    training.lender.start()

    assert training.expect_resume() is training.lender


def test_evicted_job_continues_on_the_other_lender(training):
    training.lender.invoke(PAUSE, Now=True)

    assert training.expect_resume() is training.other


def test_briefly_evicted_job_continues_on_only_one_lender(world, training):
    training.lender.invoke(PAUSE, Now=True)
    world.run_until(lambda: not training.job.running)
    training.lender.invoke(PAUSE, Pause=False)

    training.expect_resume()
    world.run_for(5)
    assert len(training.job.containers) == 2


def test_crashed_job_continues_with_new_code(training):
    training.job.running[0].exit(1)
    training.job.wait_for("Failed")
    training.world.programs["trainer:2"] = train

    training.job.update(make_job(image="trainer:2", results="/out"))

    training.expect_resume()
    assert training.job.running[0].request.workload.image == "trainer:2"


@pytest.mark.parametrize("victim", ["laptop", "lender"])
def test_move_survives_a_power_cut_after_the_job_has_stopped(world, training, victim):
    machine = getattr(training, victim)
    training.job.move(training.other)
    world.run_until(lambda: not training.job.running)

    machine.switch_off()
    world.run_for(3)
    machine.start()

    assert training.expect_resume() is training.other


def test_move_goes_on_after_the_lease_of_its_target_has_run_out(world, training):
    """The target is asked to start the job, and then hears nothing more, as if the laptop were overloaded."""
    job, target, network = training.job, training.other, world.network
    silence = []

    def lose_messages_to_target():
        silence.append(
            network.intercept("*", where=lambda message: message.receiver == target.name, lose=True)
        )
        silence.append(
            network.intercept("*", where=lambda message: message.sender == target.name, lose_answer=True)
        )

    network.intercept(
        "/dms/deployment/part",
        where=lambda message: message.receiver == target.name and not job.running,
        times=1,
        after=lose_messages_to_target,
    )
    training.laptop.invoke("/dms/node/deployment/move", ID=job.id)
    world.run_until(lambda: any(row.reason == "lease_over" for row in job.instances), step_s=2)
    for interception in silence:
        interception.end()

    assert training.expect_resume() is target
