"""A dependent job gets the current, complete results of its predecessor, or the reason. The test plays the worker."""

import pytest
from django.utils import timezone

from deployments.arrays.feeder import advance_array
from deployments.arrays.pages.views import build_rerun_request
from deployments.chains.release import advance_waiting_work
from deployments.chains.visibility import reveal_predecessors
from deployments.models import Allocation, Array, Deployment, ResultsVersion
from deployments.results.rules.descriptions import AttemptResults
from deployments.results.versions import record_results
from deployments.rules.states import UNFINISHED
from tests.support.deployments.chains import (
    RESULTS,
    advance,
    get_bundle_store,
    make_job,
    make_web_ensemble,
    submit_after,
)
from tests.support.results import store_results
from workers.results.chained import apply_results_to_upload, bundle_results

pytestmark = pytest.mark.ci


def read_owners_reason(work):
    reveal_predecessors(work.owner, [work])
    return work.reason


def finish(scene, key, content, *left_out):
    """Let a job end, and store its results as its node would."""
    allocation = advance(scene, key).allocations.get()
    store_results(allocation, "/out", f"0={content}", left_out=left_out)
    return key


def prepare(scene, content, image="job:1"):
    return finish(scene, submit_after(scene, "prepare", make_job(image)), content)


def rerun(scene, key, content):
    scene.ask("start", ID=key)
    finish(scene, key, content)


def read_input(scene, key):
    """Let a dependent run, and return what it has found in its mount."""
    deployment = advance(scene, key)
    allocation = deployment.allocations.get()
    assert allocation.desired == "run" and allocation.started_at, deployment.reason
    [mount] = allocation.workload.files
    return get_bundle_store(scene).file(mount.bundle, "out", 100).decode()


def run_chain(scene, dependent=None):
    first = prepare(scene, "old")
    second = submit_after(scene, "train", dependent or make_job(), RESULTS)
    assert read_input(scene, second) == "old"
    return first, second


def run_array(scene):
    array = Array.objects.get()
    advance_waiting_work(array.pk, lambda allocation: False, bundle_results, apply_results_to_upload)
    advance_array(array.pk, lambda allocation: False, timezone.now())
    for task in Deployment.objects.filter(series=array.series, status__in=UNFINISHED):
        finish(scene, task.pk, task.name)
    advance_array(array.pk, lambda allocation: False, timezone.now())
    return Array.objects.get()


RESTARTS = {
    "start": lambda scene: scene.ask("start", ID="train"),
    "restart": lambda scene: scene.ask("/dms/node/allocation/restart", ID="train", All=True),
    "same file": lambda scene: scene.ask("update", EnsembleID="train", Ensemble=make_job()),
    "changed file": lambda scene: scene.ask("update", EnsembleID="train", Ensemble=make_job("job:2")),
}


@pytest.mark.parametrize("way", RESTARTS)
def test_job_that_runs_again_gets_the_new_results(scene, way):
    first, second = run_chain(scene)
    rerun(scene, first, "new")
    RESTARTS[way](scene)
    assert read_input(scene, second) == "new"
    prepare(scene, "of a namesake")
    RESTARTS[way](scene)
    assert read_input(scene, second) == "of a namesake"
    scene.ask("update/rollback", ID=second, To=2)
    assert read_input(scene, second) == "of a namesake"


def test_job_waits_for_a_predecessor_that_runs_again_and_can_be_stopped_meanwhile(scene):
    first, second = run_chain(scene)
    scene.ask("start", ID=first)
    scene.ask("start", ID=second)
    assert read_owners_reason(advance(scene, second)) == "it waits until prepare has succeeded"
    scene.ask("shutdown", ID=second)
    assert advance(scene, second).outcome == "cancelled"
    scene.ask("start", ID=second)
    finish(scene, first, "old")
    assert read_input(scene, second) == "old"


def test_job_does_not_run_on_old_results_after_a_failed_run(scene):
    _, second = run_chain(scene)
    prepare(scene, "half", "failing")
    assert scene.refusal("start", ID=second).detail == "prepare has failed"


def test_job_keeps_its_results_if_the_predecessor_is_deleted(scene):
    prepare(scene, "older")
    first, second = run_chain(scene)
    scene.ask("delete", ID=first)
    scene.ask("start", ID=second)
    assert read_input(scene, second) == "old"


def test_start_copies_results_again_that_the_site_has_dropped(scene):
    _, second = run_chain(scene)
    get_bundle_store(scene).clean(list(ResultsVersion.objects.values_list("digest", flat=True)), older_s=-1)
    scene.ask("start", ID=second)
    assert read_input(scene, second) == "old"


def test_predecessor_given_by_id_is_not_replaced_by_one_of_the_same_name(scene):
    second = submit_after(scene, "train", make_job(), RESULTS | {"Name": prepare(scene, "meant")})
    advance(scene, second)
    prepare(scene, "other")
    scene.ask("start", ID=second)
    assert read_input(scene, second) == "meant"


@pytest.mark.parametrize("deleted", [False, True])
def test_only_a_replacement_by_the_same_owner_unblocks_the_job(scene, deleted):
    first = submit_after(scene, "prepare", make_job("failing"))
    second = submit_after(scene, "train", make_job(), RESULTS)
    advance(scene, first)
    assert read_owners_reason(advance(scene, second)) == "it cannot start: prepare has failed"
    if deleted:
        scene.ask("delete", ID=first)
    finish(scene, scene.ask("new", scene.bob, Name="prepare", Ensemble=make_job())["EnsembleID"], "of bob")
    scene.row.sharings.create(identity=scene.alice, level="manage")
    assert scene.refusal("start", ID=second).code == "never_met"
    prepare(scene, "corrected")
    scene.ask("start", ID=second)
    assert read_input(scene, second) == "corrected"


def test_waiting_job_follows_a_replaced_predecessor(scene):
    first = submit_after(scene, "prepare", make_job())
    second = submit_after(scene, "train", make_job(), RESULTS)
    scene.ask("shutdown", ID=first)
    advance(scene, first)
    prepare(scene, "corrected")
    assert read_input(scene, second) == "corrected"


def test_restart_that_would_create_a_dependency_cycle_is_refused(scene):
    _, second = run_chain(scene)
    submit_after(scene, "prepare", make_job(), {"Name": "train"})
    assert scene.refusal("start", ID=second).code == "circle"


def test_job_gets_new_results_if_a_predecessor_reruns_while_it_waits_for_another(scene):
    first, slow = prepare(scene, "old"), submit_after(scene, "slow", make_job())
    second = submit_after(scene, "train", make_job(), RESULTS, {"Name": "slow"})
    advance(scene, second)
    rerun(scene, first, "new")
    advance(scene, slow)
    assert read_input(scene, second) == "new"


def test_job_gets_new_results_if_its_predecessor_reruns_during_the_copy(scene):
    first = prepare(scene, "old")

    def gather_slowly(owner, sources):
        bundle = bundle_results(owner, sources)
        rerun(scene, first, "new")
        return bundle

    second = advance(scene, submit_after(scene, "train", make_job(), RESULTS), gather_slowly).pk
    assert read_input(scene, second) == "new"


def test_kept_container_is_not_replaced_for_new_results(scene):
    first, second = run_chain(scene, make_job(keep_container=True))
    rerun(scene, first, "new")
    assert scene.refusal("start", ID=second).code == "results_outdated"
    assert Allocation.objects.get(deployment=second).desired != "retire"


def test_service_keeps_earlier_results_and_records_that_on_the_timeline(scene):
    first, second = run_chain(scene, make_web_ensemble())
    scene.ask("shutdown", ID=second)
    advance(scene, second)
    rerun(scene, first, "new")
    scene.ask("start", ID=second)
    assert read_input(scene, second) == "old"
    assert any(
        "earlier run of prepare" in event["text"] for event in scene.ask("info", ID=scene.key)["Events"]
    )


def test_retried_tasks_get_the_new_results_and_done_tasks_stay_done(scene):
    prepare(scene, "old")
    scene.ask("array/new", Name="sweep", Ensemble=make_job(), Indices="0-1", After=[RESULTS])
    run_array(scene).tasks.filter(index=1).update(state="failed")
    failing = submit_after(scene, "prepare", make_job("failing"))
    scene.ask("array/retry", ID="sweep")
    advance(scene, failing)
    assert read_owners_reason(run_array(scene)) == "it cannot start: prepare has failed"
    prepare(scene, "new")
    scene.ask("array/retry", ID="sweep")
    tasks = run_array(scene).tasks.order_by("index")
    assert [read_input(scene, task.deployment_id) for task in tasks] == ["old", "new"]


@pytest.mark.parametrize("expected", ["old", "new"])
def test_rerun_of_an_array_gets_new_results_or_keeps_those_of_a_deleted_predecessor(scene, expected):
    first = prepare(scene, "old")
    scene.ask("array/new", Name="sweep", Ensemble=make_job(), Indices="0", After=[RESULTS])
    earlier = run_array(scene)
    scene.ask("delete", ID=first)
    if expected == "new":
        prepare(scene, "new")
    scene.ask("array/new", **build_rerun_request(earlier))
    earlier.delete()
    assert read_input(scene, run_array(scene).tasks.get().deployment_id) == expected


def test_array_with_a_deleted_task_has_incomplete_results(scene):
    scene.ask("array/new", Name="prepare", Ensemble=make_job(), Indices="0-1")
    run_array(scene).tasks.filter(index=1).update(deployment=None)
    assert "task 1 of prepare is deleted" in read_owners_reason(
        advance(scene, submit_after(scene, "train", make_job(), RESULTS))
    )


@pytest.mark.parametrize("image", ["job:1", "failing"])
def test_truncated_results_fail_the_job(scene, image):
    finish(
        scene,
        submit_after(scene, "prepare", make_job(image)),
        "half",
        "the machine no longer keeps what is missing",
    )
    second = submit_after(scene, "train", make_job(), RESULTS | {"AnyEnd": True})
    assert "does not have all results of prepare" in read_owners_reason(advance(scene, second))


def test_job_fails_if_its_predecessor_has_written_none_of_its_results(scene):
    allocation = advance(scene, submit_after(scene, "prepare", make_job())).allocations.get()
    record_results(allocation, AttemptResults(0, ("",)), "")
    second = advance(scene, submit_after(scene, "train", make_job(), RESULTS))
    assert read_owners_reason(second) == "it cannot start: prepare has written none of its results: /out"
    assert not second.allocations.exists()


def test_results_of_an_earlier_attempt_do_not_count(scene):
    first = prepare(scene, "old")
    scene.ask("start", ID=first)
    advance(scene, first)
    assert "does not have all results" in read_owners_reason(
        advance(scene, submit_after(scene, "train", make_job(), RESULTS))
    )
