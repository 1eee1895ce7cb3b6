"""Work that has waited, through updates, moves, schedules and a restore. The test plays the worker."""

from __future__ import annotations

import shutil
from datetime import timedelta

import pytest
import yaml
from django.conf import settings

from deployments.models import Deployment
from deployments.operations.chain_release import advance_waiting_work
from deployments.placement.quota.services import set_quota
from tests.support.packed import packed
from tests.unit.deployments import world
from tests.unit.deployments.operations.change.conftest import scene, service
from tests.unit.deployments.operations.schedule.conftest import _travelling, clock, nightly
from workers.storage.files.store import BundleStore

pytestmark = pytest.mark.slow

__all__ = ["_travelling", "clock", "scene"]
PREPARE = world.ensemble({"job": service(more={"results": ["/out"]}) | {"type": "task"}})
RESULTS = {"Name": "prepare", "Results": "/in"}


def web(image="web:1", **params):
    return world.ensemble({"web": service(image, **params)})


def store(scene):
    return BundleStore.for_owner(settings.DMS_HOME.root, scene.alice.did)


def submit(scene, name, tree, *after):
    return scene.ask("new", Name=name, Ensemble=tree, After=list(after))["EnsembleID"]


def follow(scene, key):
    scene.key = key
    advance_waiting_work(key, lambda allocation: False, lambda owner, sources: packed(store(scene), "made"))
    scene.work()


def running(scene):
    return scene.row.instances.get(status="running")


def has_results(scene):
    return [(file.path, store(scene).has_bundle(file.bundle)) for file in running(scene).workload.files] == [
        ("/in", True)
    ]


@pytest.fixture
def waited(scene):
    follow(scene, submit(scene, "prepare", PREPARE))
    follow(scene, submit(scene, "web", web(), RESULTS))
    return scene


def test_the_same_file_makes_no_version(waited):
    before = waited.history()
    waited.apply(web())
    assert waited.history() == before


def test_the_version_with_the_results_keeps_the_text(scene):
    follow(scene, submit(scene, "prepare", PREPARE))
    text = "# the shop\n" + yaml.safe_dump(web())
    follow(scene, submit(scene, "web", text, RESULTS))
    assert has_results(scene)
    assert scene.row.version.source == text


def test_an_update_and_a_rollback_keep_the_results(waited):
    waited.apply(web("web:2"))
    waited.work()
    assert (running(waited).workload.image, has_results(waited)) == ("web:2", True)
    waited.ask("update/rollback", ID=waited.key)
    waited.work()
    assert (running(waited).workload.image, has_results(waited)) == ("web:1", True)


def test_an_update_may_mount_something_else_in_their_place(waited):
    waited.apply(web(more={"volumes": ["mine:/in"]}))
    waited.work()
    assert running(waited).workload.files == ()


def test_an_update_says_that_the_results_are_gone(waited):
    shutil.rmtree(store(waited).root)
    refusal = waited.refusal("update", EnsembleID=waited.key, Ensemble=web("web:2"))
    assert "--after prepare:/in" in refusal.hint


def test_the_quota_counts_the_fewest_copies_of_what_has_waited(scene):
    set_quota(scene.alice, {"cpu_centicores": 50})
    follow(scene, submit(scene, "prepare", PREPARE))
    by_load = web(more={"autoscale": {"max": 4, "requests": 2}})
    follow(scene, submit(scene, "web", by_load, {"Name": "prepare"}))
    assert scene.row.status == "Running"


def test_a_move_keeps_the_results(waited):
    there = world.make_node()
    waited.ask("move", ID=waited.key, To=there.name)
    waited.work()
    assert (running(waited).node, has_results(waited)) == (there, True)


def test_results_that_a_restore_lacks_are_gathered_again(scene):
    follow(scene, submit(scene, "prepare", PREPARE))
    slow = submit(scene, "slow", PREPARE)
    follow(scene, waiter := submit(scene, "web", web(), RESULTS, {"Name": "slow"}))
    shutil.rmtree(store(scene).root)
    follow(scene, slow)
    follow(scene, waiter)
    assert has_results(scene)


def test_the_name_of_a_schedule_means_its_latest_run(clock):
    clock.set()
    clock.at(timedelta(hours=1))
    clock.at(timedelta(hours=1), work=False)
    latest = Deployment.objects.latest("created_at")
    follow(clock.scene, waiter := submit(clock.scene, "web", web(), {"Name": "nightly"}))
    assert clock.scene.row.awaits
    follow(clock.scene, latest.pk)
    follow(clock.scene, waiter)
    assert clock.scene.row.status == "Running"


def test_a_file_with_a_schedule_cannot_wait(scene):
    submit(scene, "prepare", PREPARE)
    assert (
        "schedule"
        in scene.refusal("new", Ensemble=nightly(schedule="0 * * * *"), After=[RESULTS]).detail_with_hint
    )
