"""Work that has waited, through updates, moves, schedules and a restore. The test plays the worker."""

import shutil
from datetime import timedelta

import pytest
import yaml

from deployments.models import Deployment
from deployments.quotas.services import set_quota
from tests.support.deployments import factories
from tests.support.deployments.chains import (
    PREPARE,
    RESULTS,
    advance_chain,
    get_bundle_store,
    make_web_ensemble,
    submit_after,
)
from tests.support.deployments.schedules import make_nightly_ensemble

pytestmark = pytest.mark.ci


def running(scene):
    return scene.row.instances.get(status="running")


def has_results(scene):
    return [
        (file.path, get_bundle_store(scene).has_bundle(file.bundle)) for file in running(scene).workload.files
    ] == [("/in", True)]


@pytest.fixture
def waited(scene):
    advance_chain(scene, submit_after(scene, "prepare", PREPARE))
    advance_chain(scene, submit_after(scene, "web", make_web_ensemble(), RESULTS))
    return scene


def test_applying_the_same_file_creates_no_version(waited):
    before = waited.history()
    waited.apply(make_web_ensemble())
    assert waited.history() == before


def test_version_that_mounts_the_results_keeps_the_source_text(scene):
    advance_chain(scene, submit_after(scene, "prepare", PREPARE))
    text = "# the shop\n" + yaml.safe_dump(make_web_ensemble())
    advance_chain(scene, submit_after(scene, "web", text, RESULTS))
    assert has_results(scene)
    assert scene.row.version.source == text


def test_an_update_and_a_rollback_keep_the_results(waited):
    waited.apply(make_web_ensemble("web:2"))
    waited.work()
    assert (running(waited).workload.image, has_results(waited)) == ("web:2", True)
    waited.ask("update/rollback", ID=waited.key)
    waited.work()
    assert (running(waited).workload.image, has_results(waited)) == ("web:1", True)


def test_update_may_replace_the_results_mount(waited):
    waited.apply(make_web_ensemble(more={"volumes": ["mine:/in"]}))
    waited.work()
    assert running(waited).workload.files == ()


def test_update_is_refused_with_a_hint_when_the_results_are_gone(waited):
    shutil.rmtree(get_bundle_store(waited).root)
    refusal = waited.refusal("update", EnsembleID=waited.key, Ensemble=make_web_ensemble("web:2"))
    assert "--after prepare:/in" in refusal.hint


def test_quota_counts_minimum_replicas_of_a_job_that_waited(scene):
    set_quota(scene.alice, {"cpu_centicores": 50})
    advance_chain(scene, submit_after(scene, "prepare", PREPARE))
    by_load = make_web_ensemble(more={"autoscale": {"max": 4, "requests": 2}})
    advance_chain(scene, submit_after(scene, "web", by_load, {"Name": "prepare"}))
    assert scene.row.status == "Running"


def test_a_move_keeps_the_results(waited):
    there = factories.make_node()
    waited.ask("move", ID=waited.key, To=there.name)
    waited.work()
    assert (running(waited).node, has_results(waited)) == (there, True)


def test_results_missing_after_a_restore_are_collected_again(scene):
    advance_chain(scene, submit_after(scene, "prepare", PREPARE))
    slow = submit_after(scene, "slow", PREPARE)
    advance_chain(scene, waiter := submit_after(scene, "web", make_web_ensemble(), RESULTS, {"Name": "slow"}))
    shutil.rmtree(get_bundle_store(scene).root)
    advance_chain(scene, slow)
    advance_chain(scene, waiter)
    assert has_results(scene)


def test_schedule_name_as_predecessor_means_its_latest_run(clock):
    clock.set()
    clock.at(timedelta(hours=1))
    clock.at(timedelta(hours=1), work=False)
    latest = Deployment.objects.latest("created_at")
    advance_chain(
        clock.scene, waiter := submit_after(clock.scene, "web", make_web_ensemble(), {"Name": "nightly"})
    )
    assert clock.scene.row.awaits
    advance_chain(clock.scene, latest.pk)
    advance_chain(clock.scene, waiter)
    assert clock.scene.row.status == "Running"


def test_scheduled_ensemble_cannot_have_predecessors(scene):
    submit_after(scene, "prepare", PREPARE)
    assert (
        "schedule"
        in scene.refusal(
            "new", Ensemble=make_nightly_ensemble(schedule="0 * * * *"), After=[RESULTS]
        ).detail_with_hint
    )
