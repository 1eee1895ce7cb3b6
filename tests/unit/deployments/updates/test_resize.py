"""Resizing makes a version in which only the limits of a job differ."""

from datetime import timedelta

import pytest
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.ensemble.parse import parse_ensemble
from deployments.models import Allocation
from deployments.services.stop import stop_overdue_deployments
from deployments.versions.selectors import load_version_ensemble
from dmsweb.client.single_task import SingleTask, render_ensemble
from tests.support.deployments import factories
from tests.support.deployments.scene import Scene, make_shop_ensemble

pytestmark = pytest.mark.ci
GIB = 1 << 30


def start_job(scene: Scene, ram: str | None = None) -> Allocation:
    """Start a job as `run` makes it, with a time limit that is not in its text."""
    task = SingleTask(
        executor="docker", image="train", command=["go"], cpu=None, ram=ram, disk="1", uses_free_disk=True
    )
    scene.key = scene.ask("new", Ensemble=render_ensemble(task), MaxRuntimeSeconds=43_200)["EnsembleID"]
    deployment_advance(scene.key)
    factories.started(job := scene.row.allocations.get())
    deployment_advance(scene.key)
    return job


@pytest.mark.parametrize(("ram", "suggested"), [("256MiB", "512MiB"), (None, "SIZE")])
def test_job_that_ran_out_of_memory_restarts_with_more_memory(
    scene: Scene, ram: str | None, suggested: str
) -> None:
    factories.report_ended(start_job(scene, ram), "oom_killed", 137)
    deployment_advance(scene.key)
    assert f"deployments resize {scene.key[:8]} --ram {suggested}" in scene.row.reasons[0]["hint"]

    assert scene.ask("update/plan", ID=scene.key, Limits={"RAMBytes": GIB})["Changed"]
    assert scene.ask("update/resize", ID=scene.key, Limits={"RAMBytes": GIB})["Version"] == 2
    scene.work()
    assert (scene.row.status, scene.row.allocations.get().resources.ram_bytes) == ("Completed", GIB)
    ensemble = load_version_ensemble(scene.row.version_id)
    assert ensemble.max_runtime_s == 43_200 and ensemble.allocations["main"].resources.uses_free_disk


def test_new_disk_size_is_fixed_and_is_written_into_the_text(scene: Scene) -> None:
    start_job(scene)
    scene.ask("update/resize", ID=scene.key, Limits={"DiskBytes": 20 * GIB})
    resources = parse_ensemble(scene.row.version.source).require_ensemble().allocations["main"].resources
    assert (resources.disk_bytes, resources.uses_free_disk) == (20 * GIB, False)


def test_job_at_its_time_limit_suggests_the_command_to_extend_it(scene: Scene) -> None:
    start_job(scene)
    assert stop_overdue_deployments(scene.node, timezone.now() + timedelta(hours=13)) == 1
    scene.work()
    assert (scene.row.status, scene.row.reason) == ("Failed", "it has run for 12 h, its max_runtime")
    assert f"deployments resize {scene.key[:8]} --max-runtime 24h" in scene.row.reasons[0]["hint"]

    scene.ask("update/resize", ID=scene.key, Limits={"MaxRuntimeSeconds": 86_400})
    scene.work()
    assert (scene.row.status, scene.row.reasons) == ("Completed", [])
    assert load_version_ensemble(scene.row.version_id).max_runtime_s == 86_400


def test_resources_from_a_template_keep_their_other_amounts(scene: Scene) -> None:
    small = factories.make_allocation()["resources"]
    tree = factories.make_ensemble(
        {"job": factories.make_allocation(resources="small")}, resources={"small": small}
    )
    scene.key = scene.ask("new", Ensemble=tree)["EnsembleID"]
    scene.ask("update/resize", ID=scene.key, Limits={"RAMBytes": 2 * GIB})
    resources = load_version_ensemble(scene.row.version_id).allocations["job"].resources
    assert (resources.cpu_centicores, resources.ram_bytes, resources.disk_bytes) == (50, 2 * GIB, GIB)


def test_deployment_with_several_services_is_refused(scene: Scene) -> None:
    scene.run(make_shop_ensemble())
    assert scene.refusal("update/resize", ID=scene.key, Limits={"RAMBytes": GIB}).code == "not_resizable"
