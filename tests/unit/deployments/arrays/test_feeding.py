"""The tasks of an array become deployments in their turn, and each index ends once."""

from datetime import timedelta
from functools import partial
from pathlib import Path

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.arrays import feeder
from deployments.arrays.services import prune_old_arrays, retry_array
from deployments.arrays.task_deployments import FEED_TASK
from deployments.engine.advance import advance_deployments, deployment_advance
from deployments.ensemble.secrets import list_allocation_secrets
from deployments.models import Allocation, Array, ArrayTask, Deployment, ResultsVersion
from deployments.pages.listing import load_deployment_listing
from deployments.quotas.services import set_quota
from deployments.removal.services import prune_old_deployments
from deployments.services.stop import ADVANCE_TASK
from deployments.uploads.services import get_upload_store, list_file_digests_in_use
from deployments.versions.selectors import load_version_ensemble
from dmsweb.accounts.services import set_user_active
from node import wake
from node.actors.invocation import invoke
from node.models import Node
from node.notices.models import Notice
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.arrays import TASK, Batch, ask
from tests.support.storage.file_store import upload_folder
from tests.support.web.people import People, people  # noqa: F401

pytestmark = pytest.mark.ci


@pytest.fixture
def site(people: People, monkeypatch: pytest.MonkeyPatch) -> People:  # noqa: F811
    monkeypatch.setattr(OUTSIDE, "probe", None)
    return people


def batch(site: People, indices: str, person: str = "bob", **more: object) -> Batch:
    return Batch.of(site.node, site.identity(person), indices, **more)


def test_no_more_tasks_run_than_the_array_allows_and_each_runs_once(site: People) -> None:
    array = batch(site, "0-4%2")
    array.feed()
    assert (array.having("running"), array.row.waiting, Deployment.objects.count()) == ([0, 1], 3, 2)
    array.finish()
    assert (array.row.state, array.row.done) == ("completed", 5)
    assert sorted(Deployment.objects.values_list("name", flat=True)) == [f"sweep#{n}" for n in range(5)]


def test_only_a_few_tasks_of_a_long_array_are_deployments(site: People) -> None:
    array = batch(site, "1-10000")
    assert (len(array.having("running")), len(array.having("queued"))) == (4, NUMBERS.array_queued_max)
    assert Deployment.objects.count() == 4 + NUMBERS.array_queued_max


@pytest.mark.sqlite
def test_task_gets_its_index_and_line_as_literal_environment_values(site: People) -> None:
    array = batch(site, "", Lines=["", "${secret:key} $HOME"])
    spec = load_version_ensemble(array.task(2).deployment.version_id).allocations["main"]
    assert spec.workload.document()["environment"] == [
        "DMS_ARRAY_COUNT=1",
        "DMS_ARRAY_INDEX=2",
        "DMS_ARRAY_LINE=${secret:key} $HOME",
    ]
    assert not list_allocation_secrets(spec)


def test_worker_dying_during_submission_creates_no_duplicate_attempt(
    site: People, monkeypatch: pytest.MonkeyPatch
) -> None:
    def dies(array: Array) -> None:
        raise SystemExit

    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr(feeder, "broadcast_array_change", dies)
        batch(site, "0-1")
    array = Batch(site.node, site.identity("bob"), Array.objects.get().pk)
    array.turn()
    assert sorted(Deployment.objects.values_list("name", flat=True)) == ["sweep#0", "sweep#1"]


@pytest.mark.sqlite
def test_a_batch_of_tasks_wakes_the_engine_once_and_then_the_array_once(
    site: People, monkeypatch: pytest.MonkeyPatch, django_capture_on_commit_callbacks
) -> None:
    owner, sent = site.identity("bob"), []
    array = Batch(site.node, owner, ask(owner, "array/new", Ensemble=TASK, Indices="1-4")["Array"]["ID"])
    monkeypatch.setattr(feeder, "BATCH_MAX_S", 3600)
    monkeypatch.setattr(wake, "enqueue_now", lambda *message, **_: sent.append(message))
    with django_capture_on_commit_callbacks(execute=True):
        array.feed()
    keys = [array.task(index).deployment_id for index in array.having("queued")]
    assert len(keys) == 4 and sent == [(ADVANCE_TASK, *keys)]
    with django_capture_on_commit_callbacks(execute=True):
        advance_deployments(keys)
    assert sent.count((FEED_TASK, array.key)) == 1


def test_work_of_other_users_goes_before_waiting_tasks(site: People) -> None:
    array = batch(site, "0-99")
    other = factories.submit_ensemble(site.node, site.identity("charlie"), TASK, queue=True)
    deployment_advance(other.pk)
    array.end(0)
    array.turn()
    other.refresh_from_db()
    assert (other.status, array.having("running")) == ("Running", [1, 2, 3])


def test_a_failed_task_runs_again_after_its_pause_up_to_the_limit(site: People) -> None:
    array = batch(site, "0", Retries=1, RetryPauseSeconds=60)
    array.end(0, 3)
    array.turn()
    assert (array.task(0).state, array.task(0).tries) == ("waiting", 1)
    array.turn(later_s=61)
    array.end(0, 4)
    array.turn()
    task = array.task(0)
    assert (array.row.state, task.state, task.tries, task.exit_code) == ("failed", "failed", 2, 4)


def test_retry_runs_only_the_failed_tasks_again(site: People) -> None:
    array = batch(site, "0-2")
    array.finish(1)
    assert ask(array.owner, "array/retry", ID="sweep")["Again"] == 1
    array.finish()
    assert (array.row.state, [array.task(n).tries for n in range(3)]) == ("completed", [1, 2, 1])


def test_retry_resizes_the_waiting_tasks_though_none_has_failed(site: People) -> None:
    array = batch(site, "0-1%1")
    assert ask(array.owner, "array/retry", ID="sweep", RAMBytes=1 << 29)["Again"] == 0
    array.finish()
    sizes = [array.task(index).deployment.allocations.get().resources.ram_bytes for index in (0, 1)]
    assert sizes == [1 << 28, 1 << 29]


@pytest.mark.sqlite
def test_retry_refuses_a_size_that_no_task_would_get(site: People) -> None:
    array = batch(site, "0")
    with pytest.raises(Refusal, match="none would get the new size"):
        ask(array.owner, "array/retry", ID="sweep", RAMBytes=1 << 29)


def test_task_frees_its_slot_early_and_is_done_once_results_arrive(site: People) -> None:
    array = batch(site, "0-1%1")
    array.coming.add(array.task(0).deployment_id)
    array.end(0)
    array.turn()
    assert array.having("running") == [0, 1]
    array.coming.clear()
    array.feed()
    assert array.having("done") == [0]


def test_a_task_on_a_lost_node_runs_again_without_using_a_retry(site: People) -> None:
    array = batch(site, "0")
    first = array.task(0).deployment_id
    Node.objects.update(lost_at=timezone.now() - timedelta(minutes=1))
    array.feed()
    task = array.task(0)
    assert (task.state, task.tries, task.failures, task.losses) == ("queued", 2, 0, 1)
    assert Deployment.objects.get(pk=first).stopping


def test_later_tasks_and_tries_keep_the_package_versions_of_the_first(site):
    Node.objects.update(executors={"docker": {"available": True, "detail": "", "hint": ""}})
    job = factories.make_allocation(
        executor="docker", execution={"type": "docker", "image": "a", "python": {}}
    )
    array = batch(site, "0-1%1", Ensemble=factories.make_ensemble({"main": job}), Retries=1)
    pins = {"inputs": "a", "python": "3.12.1", "versions": {"torch": "2.9.1"}, "commits": {}}
    Allocation.objects.update(pins=pins)
    array.end(0, 1)
    array.turn()
    assert array.task(1).deployment.allocations.get().pins == pins

    newer = pins | {"versions": {"torch": "2.10.0"}}
    array.task(1).deployment.allocations.update(pins=newer)
    array.end(1, 1)
    for later_s in (0, 3600):
        array.turn(later_s=later_s)
    array.end(0)
    array.turn(later_s=7200)

    assert [array.task(index).deployment.allocations.get().pins for index in (0, 1)] == [pins, newer]


@pytest.mark.parametrize("end", ["lost machine", "failure", "failure, then a retry by hand"])
def test_next_try_continues_with_the_newest_results(site, end):
    Node.objects.update(executors={"docker": {"available": True, "detail": "", "hint": ""}})
    job = factories.make_allocation(
        executor="docker", execution={"type": "docker", "image": "a"}, results=["out"]
    )
    array = batch(site, "0", Ensemble=factories.make_ensemble({"main": job}), Retries=int(end == "failure"))
    add_version = partial(
        ResultsVersion.objects.create, allocation=Allocation.objects.get(), attempt=1, size_bytes=1
    )
    newest = add_version(digest="c" * 64)
    if end == "lost machine":
        Node.objects.update(lost_at=timezone.now() - timedelta(minutes=1))
        array.feed()
        Node.objects.update(lost_at=None)
    else:
        array.end(0, 1)
        newest = add_version(digest="d" * 64, is_final=True)
        array.feed()
    if end.endswith("by hand"):
        retry_array(Array.objects.get(), by=Array.objects.get().owner, agreed=False)
    array.turn(later_s=3600)
    assert (array.task(0).tries, array.task(0).deployment.allocations.get().checkpoint) == (2, newest.digest)


def test_cancel_stops_what_runs_and_starts_nothing_more(site: People) -> None:
    array = batch(site, "0-9%2")
    array.end(0)
    ask(array.owner, "array/cancel", ID=array.key[:8])
    deployment_advance(array.task(1).deployment_id)
    array.end(1, 143, "stopped")
    array.turn()
    assert (array.row.state, array.row.done, array.row.cancelled) == ("cancelled", 1, 9)
    assert (Deployment.objects.count(), Notice.objects.count()) == (2, 0)


def test_tasks_wait_for_the_quota_of_their_owner(site: People) -> None:
    set_quota(site.identity("bob"), {"deployments": 2})
    array = batch(site, "0-4")
    assert array.having("running") == [0, 1]
    assert "quota" in array.row.reason
    array.finish()
    assert (array.row.state, array.row.reason) == ("completed", "")


def test_array_that_is_blocked_for_a_day_fails(site: People) -> None:
    array = batch(site, "0-2%1")
    set_quota(array.owner, {"deployments": 0})
    array.end(0)
    array.turn()
    assert array.row.state == "running"
    array.feed(later_s=NUMBERS.queue_wait_s + 1)
    assert (array.row.state, array.row.cancelled) == ("failed", 2)
    assert "no task could start since" in array.row.reason


def test_an_array_whose_tasks_fit_nowhere_fails_at_once_with_the_reason(site: People) -> None:
    large = factories.make_allocation(
        resources={"cpu": {"cores": 64}, "ram": {"size": 1}, "disk": {"size": 1}}
    )
    array = batch(site, "0-999", Ensemble=factories.make_ensemble({"main": large}))
    assert (array.row.state, array.row.cancelled) == ("failed", 1000)
    assert "64 cores" in array.row.reason
    assert not Deployment.objects.filter(delete_wanted=False).exists()


def test_a_closed_account_starts_no_further_task(site: People) -> None:
    array = batch(site, "0-4%1")
    set_user_active(site.bob, False)
    array.finish()
    assert (array.row.done, array.row.cancelled, array.row.reason) == (1, 4, "the account of bob is closed")


@pytest.mark.sqlite
def test_services_and_tasks_beyond_the_whole_quota_are_refused(site: People) -> None:
    with pytest.raises(Refusal, match="web is a service"):
        batch(site, "0-1", Ensemble=factories.make_ensemble({"web": factories.make_allocation("service")}))
    set_quota(site.identity("bob"), {"cpu_centicores": 10})
    with pytest.raises(Refusal, match="quota"):
        batch(site, "0-1")
    assert not Array.objects.exists()


def test_array_end_sends_one_notice_unless_the_owner_watches(site: People) -> None:
    watched = batch(site, "0")
    ask(watched.owner, "info/array", ID=watched.key, Watching=True)
    watched.finish()
    batch(site, "0-2").finish(0, 1)
    assert list(Notice.objects.values_list("kind", "title", "text")) == [
        ("failed", "The array sweep has failed", "1 of 3 done, 2 failed.")
    ]


def test_lists_leave_the_tasks_out_unless_they_are_asked_for(site: People) -> None:
    array = batch(site, "0-1")
    assert [line.array for line in load_deployment_listing(array.owner, {}).rows] == [array.row]
    assert ask(array.owner, "list")["Total"] == 0
    assert ask(array.owner, "list", Series=array.row.series)["Total"] == 2
    client = site.client("bob")
    assert client.get("/api/v1/deployments/").json()["total"] == 0
    assert client.get("/api/v1/deployments/", {"series": array.row.series}).json()["total"] == 2


def test_task_attempts_are_kept_as_long_as_their_array(site: People) -> None:
    array = batch(site, "0-1")
    array.finish()
    for verb in ("delete", "start"):
        with pytest.raises(Refusal, match="is a task of the array"):
            ask(array.owner, verb, ID="sweep#0")
    later = timezone.now() + timedelta(seconds=NUMBERS.deployment_kept_s + 1)
    assert ask(array.owner, "prune", All=True)["Total"] == prune_old_deployments(later) == 0
    assert (prune_old_arrays(later), prune_old_deployments(later), ArrayTask.objects.count()) == (1, 2, 0)


def test_only_an_ended_array_can_be_deleted_and_its_attempts_go_with_it(site: People) -> None:
    array = batch(site, "0-1")
    with pytest.raises(Refusal, match="still runs"):
        ask(array.owner, "array/delete", ID="sweep")
    array.finish()
    ask(array.owner, "array/delete", ID="sweep")
    assert not Array.objects.exists()
    assert not Deployment.objects.filter(delete_wanted=False).exists()


def test_info_lists_the_tasks_of_a_state_with_their_allocations(site: People) -> None:
    array = batch(site, "0-2")
    array.finish(1, 2)
    (task,) = ask(array.owner, "info/array", ID="sweep", States=["failed"], First=2)["Tasks"]
    allocation = Allocation.objects.get(deployment=task["Deployment"])
    assert (task["Index"], task["ExitCode"], task["Allocations"]) == (2, 3, [allocation.pk])


def test_a_stranger_neither_sees_nor_changes_an_array(site: People) -> None:
    array, charlie = batch(site, "0"), site.identity("charlie")
    assert ask(charlie, "list/arrays")["Total"] == 0
    for verb in ("info/array", "array/cancel", "array/retry", "array/delete"):
        for key in (array.key, "sweep", "bob/sweep"):
            with pytest.raises(Refusal) as caught:
                ask(charlie, verb, ID=key)
            assert caught.value.code == "not_found"


def test_a_viewer_of_its_team_sees_an_array_and_cannot_cancel_it(site: People) -> None:
    alice, charlie = site.identity("alice"), site.identity("charlie")
    steps = [("organisation/new", {"Name": "lab"}), ("team/new", {"Name": "lab/a"})]
    for name, role in (("bob", "deployer"), ("charlie", "viewer")):
        steps.append(("organisation/member", {"Organisation": "lab", "User": name}))
        steps.append(("team/member", {"Team": "lab/a", "User": name, "Role": role}))
    for path, payload in steps:
        invoke(identity=alice, path=f"/dms/{path}", payload=payload, source="rest")
    array = batch(site, "0", Team="lab/a")
    assert ask(charlie, "info/array", ID="bob/sweep")["Array"]["Running"] == 1
    with pytest.raises(Refusal) as caught:
        ask(charlie, "array/cancel", ID=array.key)
    assert caught.value.code == "not_authorized"


def test_the_files_of_an_array_stay_while_a_task_may_still_run(site: People, tmp_path: Path) -> None:
    bob = site.identity("bob")
    (tmp_path / "data").write_text("x")
    digest = upload_folder(get_upload_store(bob), tmp_path)
    execution = {"type": "docker", "image": "any", "files": [{"path": "/work", "bundle": digest}]}
    tree = factories.make_ensemble(
        {"main": factories.make_allocation(executor="docker", execution=execution)}
    )
    get_upload_store(bob).commit_bundle(digest)
    array = batch(site, "0", Ensemble=tree)
    array.finish(0)
    assert digest in list_file_digests_in_use()
    ask(bob, "array/retry", ID=array.key)
    array.finish()
    assert digest not in list_file_digests_in_use()


def test_deployment_command_on_an_array_name_hints_that_it_is_an_array(site: People) -> None:
    array = batch(site, "0")
    for person, told in (("bob", True), ("charlie", False)):
        with pytest.raises(Refusal) as caught:
            ask(site.identity(person), "shutdown", ID=array.key[:8])
        assert ("is an array" in caught.value.hint) is told


def make_sweep(script: str) -> dict[str, object]:
    execution = {"type": "docker", "image": "a", "cmd": [script, "--lr={LR}"]}
    job = factories.make_allocation(executor="docker", execution=execution, results=["out"])
    metadata = {"run_folder": "/lab", "run_command": "first"}
    return {"Ensemble": factories.make_ensemble({"main": job}, metadata=metadata), "Grid": ["LR=1,2"]}


def test_corrected_sweep_continues_only_its_failed_tasks_with_their_results(site):
    Node.objects.update(executors={"docker": {"available": True, "detail": "", "hint": ""}})
    array = batch(site, "", **make_sweep("broken"))
    find = partial(ask, array.owner, "new/previous", Name="sweep", Folder="/lab", Array=True)
    assert (find(Command="first")["ID"], find(Command="first")["Ended"]) == (array.key, False)
    array.finish(1)
    saved = ResultsVersion.objects.create(
        allocation=array.task(1).deployment.allocations.get(),
        attempt=1,
        size_bytes=1,
        digest="d" * 64,
        is_final=True,
    )
    assert find(Command="first")["Ended"] and not find(Command="other")["ID"]

    assert batch(site, "", Continues=array.key, **make_sweep("fixed")).key == array.key
    commands = [
        load_version_ensemble(array.task(index).deployment.version_id).allocations["main"].workload.cmd
        for index in (0, 1)
    ]
    assert commands == [("broken", "--lr=1"), ("fixed", "--lr=2")]
    assert array.task(1).deployment.allocations.get().checkpoint == saved.digest
    array.finish()
    assert (array.row.state, array.task(0).tries, find(Command="first")["ID"]) == ("completed", 1, "")


@pytest.mark.parametrize(
    ("person", "indices", "failing", "code"),
    [
        ("alice", "0-1", [1], "not_authorized"),
        ("bob", "0-2", [1], "invalid_array"),
        ("bob", "0-1", [], "nothing_to_retry"),
    ],
)
@pytest.mark.sqlite
def test_only_the_owner_continues_an_array_and_only_with_its_tasks(site, person, indices, failing, code):
    array = batch(site, "0-1")
    array.finish(*failing)
    with pytest.raises(Refusal) as refused:
        batch(site, indices, person, Continues=array.key)
    assert (refused.value.code, array.row.ended) == (code, True)


@pytest.mark.sqlite
def test_grid_whose_values_would_swell_the_command_is_refused(site):
    Node.objects.update(executors={"docker": {"available": True, "detail": "", "hint": ""}})
    with pytest.raises(Refusal, match="characters to the command"):
        batch(site, "", **make_sweep("{LR}" * 200) | {"Grid": [f"LR=1,{'9' * 400}"]})
    assert not Array.objects.exists()
