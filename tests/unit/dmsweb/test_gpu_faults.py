"""Work whose card fails gets another one, and loses no kept files."""

from datetime import timedelta

import pytest
from django.conf import settings
from django.utils import timezone

from deployments.allocations.rules.assignments import ExecutionEnd
from deployments.engine.desired_state import start_ended_deployment
from deployments.rules.failures import Cause
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from node.machines.services.gpus import clear_gpu_fault, record_gpu_fault
from node.machines.services.hardware import require_machine_usage
from node.notices.models import Notice
from node.statements import GpuRecovered
from tests.support.deployments import factories
from tests.support.gpus.machines import GAMING_PC, MACHINES, RTX_4090, Machine
from tests.support.web.gpu_pc import list_cards, make_job
from workers.executors.base import ExecutorError
from workers.runner.gpu_faults import GpuWatch, examine_gpus_after, list_attempts_on, require_working_gpus
from workers.runtime import boot

pytestmark = pytest.mark.ci
CUDA_OUT_OF_MEMORY, CUDA_UNKNOWN_ERROR = 2, 999
CRASH = ExecutionEnd(Cause.EXIT_CODE, "exit code 1", 1)


@pytest.fixture(autouse=True)
def _onboarded(pc):
    pc.onboard()


@pytest.fixture
def suspend(monkeypatch):
    """Return a function after which the machine's clocks show one more suspend."""
    settings.DMS_HOME.path("run", "suspended-seconds").unlink(missing_ok=True)
    durations_s = []
    monkeypatch.setattr(boot, "read_suspended_s", lambda: sum(durations_s))
    return lambda: durations_s.append(3600)


def run(pc, ensemble):
    deployment = pc.place(ensemble)
    for allocation in deployment.allocations.all():
        factories.started(allocation)
    assert pc.advance(deployment) == "Running"
    return deployment


def fail_card(pc, deployment):
    allocation = deployment.allocations.get(name="main")
    record_gpu_fault(pc.node, allocation.resources.gpus[0], "it has no device file")
    factories.report_ended(allocation, Cause.GPU_FAILED, None)
    return pc.advance(deployment)


@pytest.mark.parametrize("keep_container", [False, True])
def test_launch_tries_each_card_once_and_then_blames_the_machine(pc, keep_container):
    job = pc.place(make_job(1, keep_container=keep_container))
    fail_card(pc, job)
    assert list_cards(job) == [1]
    assert fail_card(pc, job) == "Failed"
    job.refresh_from_db()
    assert "a fault has taken out 2 (it has no device file)" in job.reason
    assert "doctor" in job.reasons[0]["hint"]


def test_running_job_gets_another_gpu_without_restarting_its_neighbour(pc):
    allocations = make_job(1)["allocations"] | {"database": factories.make_allocation("service")}
    job = run(pc, factories.make_ensemble(allocations))
    fail_card(pc, job)
    assert list_cards(job) == [1]
    assert job.instances.get(name="database").status == "running"


@pytest.mark.parametrize("at_a_later_start", [False, True])
def test_kept_container_continues_as_the_same_instance_after_a_gpu_change(pc, at_a_later_start):
    workspace = run(pc, make_job(1, "service", keep_container=True))
    if at_a_later_start:
        request_deployment_stop(workspace, StopRequested("alice"))
        pc.advance(workspace)
        factories.report_ended(workspace.allocations.get(), Cause.STOPPED)
        pc.advance(workspace)
        start_ended_deployment(workspace.pk, actor="", name="alice", now=timezone.now())
        pc.advance(workspace)
    fail_card(pc, workspace)
    assert list_cards(workspace) == [1]
    factories.started(workspace.instances.get())
    assert pc.advance(workspace) == "Running"


def test_crash_is_blamed_on_the_card_only_if_that_is_lost(pc):
    allocation, crash = (
        run(pc, make_job(1)).allocations.get(),
        ExecutionEnd(Cause.EXIT_CODE, "nvidia-container-cli", 1),
    )
    assert examine_gpus_after(allocation, crash) == crash
    pc.install(MACHINES["mismatched driver"])
    assert examine_gpus_after(allocation, crash) == crash
    pc.install(MACHINES["lost card"])
    assert examine_gpus_after(allocation, crash).cause is Cause.GPU_FAILED
    pc.install(GAMING_PC)
    with pytest.raises(ExecutorError, match="does not report it"):
        require_working_gpus(allocation)


@pytest.mark.parametrize(("machine", "notices", "ended"), [("lost card", 1, 1), ("mismatched driver", 2, 0)])
def test_owner_is_notified_once_and_a_driver_update_ends_no_job(pc, machine, notices, ended):
    run(pc, make_job(1))
    pc.install(MACHINES[machine])
    watch, uses = GpuWatch(), require_machine_usage(pc.node).gpus
    assert watch.review(pc.node, uses) == []
    assert len(list(list_attempts_on(pc.node, watch.review(pc.node, uses)))) == ended
    assert Notice.objects.filter(kind="gpu_faulty").count() == notices


def test_job_that_died_of_broken_cuda_waits_and_the_owner_is_shown_the_fix(pc):
    pc.install(Machine((RTX_4090,)))
    pc.onboard(GPUs="all")
    job = run(pc, make_job(1))
    allocation = job.allocations.get()
    pc.simulation.set_cuda_error(CUDA_UNKNOWN_ERROR)
    ending = examine_gpus_after(allocation, CRASH)
    assert ending.cause is Cause.GPU_FAILED
    assert "modprobe -r nvidia_uvm" in Notice.objects.get(kind="gpu_faulty").text
    factories.report_ended(allocation, ending.cause, ending.exit_code)
    assert pc.advance(job) == "Updating"
    assert "CUDA does not work" in pc.plan(make_job(1))


def test_job_that_dies_of_dead_cuda_during_its_launch_waits_for_the_repair(pc):
    pc.install(Machine((RTX_4090,)))
    pc.onboard(GPUs="all")
    job = pc.place(make_job(1))
    factories.started(job.allocations.get())
    assert fail_card(pc, job) != "Failed"
    job.refresh_from_db()
    assert job.reason.startswith("waiting: ")

    clear_gpu_fault(pc.node, next(iter(pc.node.onboarding.gpu_faults)), GpuRecovered("GPU 0"))
    pc.advance(job)
    factories.started(job.allocations.get())
    assert pc.advance(job) == "Running"


def test_crash_is_not_blamed_on_a_gpu_whose_memory_is_full(pc):
    allocation = run(pc, make_job(1)).allocations.get()
    pc.simulation.set_cuda_error(CUDA_OUT_OF_MEMORY)
    assert examine_gpus_after(allocation, CRASH) == CRASH
    assert not pc.node.onboarding.gpu_faults


def test_only_a_crash_right_after_a_resume_is_blamed_on_the_gpu_while_cuda_works(pc, suspend):
    allocation = run(pc, make_job(1)).allocations.get()
    allocation.started_at -= timedelta(hours=1)
    suspend()
    assert examine_gpus_after(allocation, CRASH).cause is Cause.GPU_FAILED
    assert not pc.node.onboarding.gpu_faults

    late_crash = ExecutionEnd(Cause.EXIT_CODE, "", 1, timezone.now() + timedelta(minutes=5))
    assert examine_gpus_after(allocation, late_crash) == late_crash
    allocation.started_at = timezone.now()
    assert examine_gpus_after(allocation, CRASH) == CRASH


def test_dead_cuda_is_found_after_a_resume_and_ends_work_at_the_second_check(pc, suspend):
    run(pc, make_job(1))
    watch, uses = GpuWatch(), require_machine_usage(pc.node).gpus
    pc.simulation.set_cuda_error(CUDA_UNKNOWN_ERROR)
    assert watch.review(pc.node, uses) == []
    assert not pc.node.onboarding.gpu_faults  # a machine at rest runs no computation

    suspend()
    assert watch.review(pc.node, uses) == []
    assert sum(kind["Free"] for kind in pc.list_kinds()) == 0
    ((_, _, reason),) = list_attempts_on(pc.node, watch.review(pc.node, uses))
    assert "CUDA does not work (cuInit: CUDA_ERROR_UNKNOWN (999))" in reason
