"""What a job that waits for another does when that one fails, and what it may wait for. The test plays the worker."""

import pytest

from tests.support.deployments.chains import advance, make_job, make_web_ensemble, submit_after
from tests.support.results import store_results

pytestmark = pytest.mark.ci


def read_reason(scene, key, person=None):
    return scene.ask("status", person, ID=key)["Error"]


def test_failure_ends_the_chain_except_jobs_that_wait_for_any_outcome(scene):
    first = submit_after(scene, "first", make_job("failing"))
    second = submit_after(scene, "second", make_job(), {"Name": "first"})
    third = submit_after(scene, "third", make_job(), {"Name": "second"})
    tidy = submit_after(scene, "tidy", make_job(), {"Name": "first", "AnyEnd": True})

    statuses = [advance(scene, key).status for key in (first, second, third, tidy)]

    assert statuses == ["Failed", "Failed", "Failed", "Completed"]
    assert read_reason(scene, third) == "it cannot start: second has failed"


def test_stopped_job_waits_again_after_a_start(scene):
    first = submit_after(scene, "first", make_job())
    second = submit_after(scene, "second", make_job(), {"Name": "first"})
    scene.ask("shutdown", ID=second)
    advance(scene, second)

    scene.ask("start", ID=second)

    assert not advance(scene, second).allocations.exists()
    assert read_reason(scene, second) == "it waits until first has succeeded"
    advance(scene, first)
    assert advance(scene, second).outcome == "completed"


@pytest.mark.parametrize(
    ("name", "after", "message"),
    [
        ("job", {"Name": "nothing"}, "submit it first"),
        ("me", {"Name": "me"}, "me after me"),
        ("serves", {"Name": "behind"}, "serves after behind after serves"),
        ("job", {"Name": "serves"}, "never succeeds"),
        ("job", {"Name": "serves", "AnyEnd": True, "Results": "/in"}, "keeps no results"),
    ],
)
def test_job_that_can_never_start_is_refused(scene, name, after, message):
    submit_after(scene, "serves", make_web_ensemble())
    submit_after(scene, "behind", make_job(), {"Name": "serves", "AnyEnd": True})
    assert message in scene.refusal("new", Name=name, Ensemble=make_job(), After=[after]).detail_with_hint


def test_access_to_results_is_checked_at_submission_and_again_when_they_are_copied(scene):
    first = submit_after(scene, "shared", make_job())
    request = {"Ensemble": make_job(), "After": [{"Name": first, "Results": "/in"}]}
    scene.ask("share", ID=first, With=scene.bob.did, Level="see")
    assert "may not read the results" in scene.refusal("new", scene.bob, **request).detail_with_hint
    scene.ask("share", ID=first, With=scene.bob.did, Level="manage")
    second = scene.ask("new", scene.bob, **request)["EnsembleID"]

    scene.ask("share", ID=first, With=scene.bob.did)
    store_results(advance(scene, first).allocations.get(), "/out", "0=private")

    assert (advance(scene, second).status, scene.row.allocations.count()) == ("Failed", 0)
    assert "does not share it" in read_reason(scene, second, scene.bob)
