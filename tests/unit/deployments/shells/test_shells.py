"""The shell of a failed job: who may open it, what it runs, when it ends, and which results the job gets."""

from copy import copy
from datetime import timedelta

import pytest
from django.utils import timezone

from capabilities.services import apply_api_scope
from capabilities.token.rules.api_scope import ApiTokenScope
from deployments.engine.advance import deployment_advance
from deployments.exec.services import EXEC
from deployments.models import Allocation, AllocationSample, Deployment, ExecSession, JobShell
from deployments.results.checkpoints import (
    list_due_checkpoints,
    store_checkpoint,
    store_checkpoint_problem,
)
from deployments.results.rules.descriptions import AttemptResults
from deployments.results.versions import record_results
from deployments.shells.services import (
    close_shell_for_start,
    close_shell_if_unused,
    list_unsettled_shells,
)
from deployments.versions.selectors import load_version_ensemble
from deployments.worker_interfaces import WORKER_INTERFACES
from node.machines.rules.hardware import GpuUse
from node.machines.rules.resources import Gpu
from node.models import Onboarding
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.arrays import Batch
from tests.support.node.hardware import FixedProbe, make_usage
from tests.support.results import store_results
from tests.support.web.exec_socket import FakeTerminalSource
from workers.results.retention import drop_superseded_versions

pytestmark = pytest.mark.ci
BEFORE, AFTER = "a" * 64, "b" * 64


@pytest.fixture(autouse=True)
def terminals(monkeypatch):
    monkeypatch.setattr(WORKER_INTERFACES, "terminals", FakeTerminalSource())


def make_job(image="failing", execution=None, **fields):
    execution = {"type": "docker", "image": image, "cmd": ["train"]} | (execution or {})
    job = factories.make_allocation(executor="docker", execution=execution, results=["out"], **fields)
    return factories.make_ensemble({"main": job}, metadata={"name": "train"})


def refuse_exec(scene, who=None, **payload):
    return scene.refusal(EXEC, who, EnsembleID=scene.key, **payload)


def submit_shell(scene):
    """Return the instance of a new shell, which its node has yet to start."""
    assert refuse_exec(scene).code == "waking"
    store_checkpoint(list_due_checkpoints().get(), BEFORE)
    assert refuse_exec(scene).code == "waking"
    deployment = JobShell.objects.get().deployment
    deployment_advance(deployment.pk)
    return deployment.allocations.get()


def open_shell(scene):
    instance = submit_shell(scene)
    factories.started(instance)
    deployment_advance(instance.deployment_id)
    assert scene.ask(EXEC, EnsembleID=scene.key)["AllocationID"].startswith(scene.key)
    return Allocation.objects.get(pk=instance.pk)


def end_shell(instance, places=("/out",)):
    """Play the node that stops a shell, up to the moment at which its checkpoint is due."""
    assert Deployment.objects.get(pk=instance.deployment_id).stopping
    deployment_advance(instance.deployment_id)
    if places is not None:
        record_results(instance, AttemptResults(places=places), AFTER if any(places) else "")
    factories.report_ended(instance, "stopped")
    deployment_advance(instance.deployment_id)
    sweep()


def sweep(after_s=0):
    for shell in list_unsettled_shells():
        close_shell_if_unused(shell, timezone.now() + timedelta(seconds=after_s))


def refuse_start(scene):
    refusal = scene.refusal("start", ID=scene.key)
    close_shell_for_start(JobShell.objects.get().pk)
    return refusal


def test_shell_has_the_jobs_results_and_variables_but_not_its_command(scene):
    scene.run(make_job(execution={"environment": ["RATE=3"]}, retry=0, max_runtime="10m"))
    before = Allocation.objects.values("status", "attempt", "exit_code", "ended_at").get()

    shell = open_shell(scene)

    assert (shell.checkpoint, shell.node, shell.deployment.name) == (BEFORE, scene.node, "train-shell")
    assert "train" not in (*shell.workload.entrypoint, *shell.workload.cmd)
    assert shell.workload.environment == ("RATE=3",)
    assert load_version_ensemble(shell.version_id).max_runtime_s == 600
    assert ExecSession.objects.get().allocation == shell
    assert (scene.row.status, scene.row.allocations.values(*before).get()) == ("Failed", before)


@pytest.mark.parametrize(
    ("places", "digest", "expected"),
    [
        pytest.param(("/out",), AFTER, AFTER, id="changed"),
        pytest.param(("",), None, None, id="all deleted"),
        pytest.param(None, None, BEFORE, id="container lost"),
        pytest.param((), None, BEFORE, id="container lost on another site"),
    ],
)
def test_start_waits_for_the_results_of_the_shell(scene, places, digest, expected):
    scene.run(make_job())
    shell = open_shell(scene)

    assert refuse_start(scene).code == "waking"
    end_shell(shell, places)
    assert scene.refusal("update", EnsembleID=scene.key, Ensemble=make_job("fixed")).code == "waking"
    store_checkpoint(list_due_checkpoints().get(), digest)
    sweep()
    scene.ask("start", ID=scene.key)

    job = scene.row.allocations.get()
    assert (job.attempt, job.checkpoint, job.results_since) == (2, expected, 2)


def test_shell_that_the_job_has_continued_no_longer_fills_the_store(scene):
    scene.run(make_job())
    shell = open_shell(scene)
    refuse_start(scene)
    end_shell(shell)
    store_checkpoint(list_due_checkpoints().get(), AFTER)
    sweep()
    scene.ask("start", ID=scene.key)

    job = scene.row.allocations.get()
    store_results(job, "/out", "0=continued")
    drop_superseded_versions(job, 0)
    assert shell.results_versions.get().is_superseded


def test_new_version_continues_with_the_results_of_the_shell(scene):
    scene.run(make_job())
    shell = open_shell(scene)
    refuse_start(scene)
    end_shell(shell)
    store_checkpoint(list_due_checkpoints().get(), AFTER)
    sweep()

    scene.apply(make_job("fixed"))
    scene.work()

    job = scene.row.allocations.get()
    assert (job.workload.image, job.checkpoint, job.results_since) == ("fixed", AFTER, 2)


def test_job_starts_without_the_changes_once_a_shell_with_incomplete_results_is_deleted(scene):
    scene.run(make_job())
    shell = open_shell(scene)
    refuse_start(scene)
    end_shell(shell)
    store_checkpoint_problem(list_due_checkpoints().get(), "the disk was full")

    refusal = refuse_start(scene)
    assert (refusal.code, refusal.detail.endswith("the disk was full")) == ("shell_results_missing", True)
    assert scene.refusal("start", ID=shell.deployment_id).code == "shell_not_startable"

    scene.ask("delete", ID=shell.deployment_id)
    scene.ask("start", ID=scene.key)
    assert scene.row.allocations.values_list("checkpoint", "results_since").get() == (BEFORE, None)


def test_job_with_fresh_results_still_starts_empty(scene):
    scene.run(make_job(fresh_results=True))
    shell = open_shell(scene)
    refuse_start(scene)
    end_shell(shell)

    scene.ask("start", ID=scene.key)

    assert (shell.checkpoint, scene.row.allocations.get().checkpoint) == (BEFORE, None)


@pytest.mark.parametrize(
    ("after_s", "is_connected", "cpu_percent", "ends"),
    [
        (50, False, 0, False),
        (70, False, 0, True),
        (70, False, 90, False),
        (800, True, 0, False),
        (1000, True, 0, True),
    ],
)
def test_unused_shell_ends(scene, after_s, is_connected, cpu_percent, ends):
    scene.run(make_job())
    shell = open_shell(scene)
    then = timezone.now() + timedelta(seconds=after_s)
    if is_connected:
        ExecSession.objects.update(seen_at=then)
    for seconds in (0, 10):
        at, cpu_ns = then - timedelta(seconds=10 - seconds), seconds * cpu_percent * 10**7
        AllocationSample.objects.create(allocation=shell, attempt=1, at=at, cpu_ns=cpu_ns)

    sweep(after_s)

    assert Deployment.objects.get(pk=shell.deployment_id).stopping == ends


def test_failed_start_of_a_shell_is_reported_and_not_repeated(scene):
    scene.run(make_job())
    shell = submit_shell(scene)
    factories.report_ended(shell, "start_failed", None)
    while deployment_advance(shell.deployment_id) and shell.deployment.completed_at is None:
        shell.deployment.refresh_from_db()
    sweep()

    refusal = refuse_exec(scene)

    assert (refusal.code, "as reported" in refusal.detail) == ("shell_failed", True)
    scene.ask("start", ID=scene.key)


@pytest.mark.parametrize("is_busy", [False, True])
def test_shell_has_the_gpu_only_if_that_is_free(scene, monkeypatch, is_busy):
    card = Gpu(0, "NVIDIA", "A10", "GPU-0", vram_bytes=1 << 30).document()
    monkeypatch.setattr(OUTSIDE, "probe", FixedProbe(make_usage(gpus=(GpuUse.parse(card),))))
    Onboarding.objects.update(gpus=[card])
    ensemble = make_job()
    ensemble["allocations"]["main"]["resources"]["gpus"] = [{"vendor": "NVIDIA"}]
    scene.run(ensemble)
    if is_busy:
        deployment_advance(scene.ask("new", scene.bob, Ensemble=ensemble)["EnsembleID"])

    assert len(submit_shell(scene).resources.gpus) == (0 if is_busy else 1)


def test_shell_gets_the_package_versions_of_its_job(scene):
    scene.run(make_job(execution={"python": {}}))
    pins = {"inputs": "c" * 64, "python": "3.12.1", "versions": {"alpha": "1.0"}, "commits": {}}
    Allocation.objects.update(pins=pins)

    assert submit_shell(scene).pins == pins


def test_retry_of_an_array_waits_for_the_shell_of_its_task(scene):
    batch = Batch.of(scene.node, scene.alice, "0", Ensemble=make_job())
    scene.key = batch.task(0).deployment_id
    factories.report_ended(scene.row.allocations.get(), "exit_code", 1)
    deployment_advance(scene.key)
    batch.turn()
    open_shell(scene)

    assert scene.refusal("array/retry", ID=batch.key).code == "waking"


def test_terminal_tab_tells_the_owner_how_to_open_the_shell(scene, client):
    scene.run(make_job())
    client.force_login(scene.alice.user)

    page = client.get(f"/deployments/{scene.key}/terminal/", follow=True).content.decode()

    assert f"dms ssh {scene.key[:8]} main" in page


def test_only_the_owner_with_the_right_to_one_offs_opens_a_shell(scene):
    scene.run(make_job())

    assert "only alice may" in refuse_exec(scene, scene.root).detail
    for scope in (ApiTokenScope(capabilities=(EXEC,)), ApiTokenScope(deployment=scene.key)):
        assert refuse_exec(scene, apply_api_scope(copy(scene.alice), scope)).status == 403
    assert not JobShell.objects.exists()


@pytest.mark.parametrize(
    ("job", "payload"),
    [
        pytest.param(make_job("finishing"), {}, id="finished"),
        pytest.param(make_job(execution={"keep_container": True}), {}, id="kept container"),
        pytest.param(make_job(), {"Attach": True}, id="attach"),
        pytest.param(make_job(), {"Files": "delete", "Command": ["/out"]}, id="file browser"),
    ],
)
def test_other_requests_open_no_shell(scene, job, payload):
    scene.run(job)

    assert refuse_exec(scene, **payload).code == "allocation_not_running"
    assert not JobShell.objects.exists()
