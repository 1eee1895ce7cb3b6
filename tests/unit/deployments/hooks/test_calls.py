"""A call of a hook makes the next version, once, with the newest commit and images."""

from typing import Any

import pytest
from django.test import Client

from capabilities.limits.buckets import SharedBuckets
from deployments.engine.advance import deployment_advance
from deployments.hooks import redeploy, services
from deployments.hooks.redeploy import build_hook_change
from deployments.models import Allocation, Deployment, Hook
from deployments.uploads.services import list_file_digests_in_use
from deployments.versions.selectors import load_version_ensemble
from deployments.worker_interfaces import WORKER_INTERFACES
from node.notices.models import Notice
from tests.support.deployments import factories
from tests.support.deployments.hooks import TOKEN, HookedDeployment
from tests.support.deployments.idle_time import fall_asleep
from tests.support.deployments.scene import Scene, make_service, make_shop_ensemble
from tests.support.deployments.updates import run_until_settled
from tests.support.git_server import run_git

pytestmark = pytest.mark.ci


def test_a_push_replaces_only_the_service_with_the_files(hooked: HookedDeployment) -> None:
    scene, before = hooked.scene, hooked.scene.row.allocations.get(name="db").pk
    hooked.commit("second")
    assert hooked.push().status_code == 202
    assert hooked.page() == "first"  # the answer does not wait for the fetch
    hooked.sweep()
    scene.work()
    assert (hooked.page(), scene.history()[0]) == ("second", (2, "up"))
    assert scene.row.allocations.get(name="db").pk == before
    commit = run_git(hooked.folder, "rev-parse", "HEAD")[:12]
    assert scene.row.version.note == f"by its hook, GitHub: push of main; commit {commit}"
    assert not scene.plan(scene.row.source)["Changed"]  # type: ignore[arg-type]
    hooked.call()
    hooked.sweep()
    assert [(one["State"], one.get("Version")) for one in hooked.calls()] == [
        ("applied", 2),
        ("unchanged", None),
    ]


def test_the_hook_follows_the_branch_of_the_wanted_version(hooked: HookedDeployment) -> None:
    run_git(hooked.folder, "branch", "stable")
    assert hooked.push("stable").json()["reason"] == "the deployment follows only main"
    tree = hooked.tree("#stable")
    assert f"the same files, now from {hooked.url}#stable" in str(hooked.scene.plan(tree)["Difference"])
    hooked.scene.apply(tree)
    assert [hooked.push(branch).status_code for branch in ("main", "stable")] == [200, 202]


def test_calls_during_an_update_wait_and_make_one_version(hooked: HookedDeployment) -> None:
    for text in ("second", "third", "fourth"):
        hooked.commit(text)
        hooked.push()
        hooked.sweep()
    assert hooked.states() == ["applied", "waiting", "waiting"]
    assert hooked.calls()[-1]["Reason"] == "an update is under way"
    hooked.scene.work()
    hooked.sweep()
    assert ([one["Version"] for one in hooked.calls()], hooked.page()) == ([2, 3, 3], "fourth")


def after_fetch(monkeypatch: pytest.MonkeyPatch, happen: Any) -> None:
    """Let something happen once, between the fetch and the version."""

    def fetching(hook: Hook) -> Any:
        found = build_hook_change(hook)
        monkeypatch.setattr(redeploy, "build_hook_change", build_hook_change)
        happen()
        return found

    monkeypatch.setattr(redeploy, "build_hook_change", fetching)


def test_push_during_the_fetch_is_processed_separately(
    hooked: HookedDeployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    after_fetch(monkeypatch, lambda: (hooked.commit("late"), hooked.push()))
    hooked.push()
    hooked.sweep()
    hooked.sweep()
    assert (hooked.states(), hooked.page()) == (["unchanged", "applied"], "late")


def test_version_applied_by_a_user_during_the_fetch_is_kept(
    hooked: HookedDeployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    scene, tree = hooked.scene, hooked.tree()
    tree["allocations"]["cache"] = make_service("cache:1")
    tree["nodes"]["here"]["allocations"].append("cache")
    after_fetch(monkeypatch, lambda: (scene.apply(tree), scene.work()))
    hooked.commit("second")
    hooked.push()
    hooked.sweep()
    hooked.sweep()
    assert (hooked.page(), scene.row.version.number) == ("second", 3)
    assert "cache" in load_version_ensemble(scene.row.version_id).allocations


def test_hook_call_survives_a_worker_crash(hooked: HookedDeployment, monkeypatch: pytest.MonkeyPatch) -> None:
    def die() -> None:
        raise KeyboardInterrupt

    after_fetch(monkeypatch, die)
    hooked.commit("second")
    hooked.push()
    with pytest.raises(KeyboardInterrupt):
        hooked.sweep()
    hooked.sweep(later=True)
    assert (hooked.states(), hooked.page()) == (["applied"], "second")


def test_failed_hook_call_is_retried_and_notified_once(hooked: HookedDeployment) -> None:
    hooked.scene.ask("secret/set", Name=hooked.secret, Secret="expired")
    hooked.commit("second")
    for delivery in "ab":
        hooked.push(delivery=delivery)
        hooked.sweep()
        hooked.sweep()
        hooked.sweep(later=True)
        assert hooked.states()[-1] == "waiting"
        hooked.sweep(later=True)
    assert hooked.states() == ["failed", "failed"]
    assert f"secrets set {hooked.secret}" in hooked.calls()[0]["Reason"]
    assert Notice.objects.filter(to=hooked.scene.alice, title__contains="hook of shop").count() == 1
    hooked.scene.ask("secret/set", Name=hooked.secret, Secret=TOKEN)
    assert hooked.push(delivery="a").status_code == 202
    hooked.sweep()
    assert hooked.page() == "second"
    assert hooked.push(delivery="a").json()["reason"] == "it repeats an earlier delivery"


def test_a_call_waits_until_a_stopped_deployment_is_started(hooked: HookedDeployment) -> None:
    scene = hooked.scene
    scene.ask("shutdown", ID=scene.key)
    hooked.commit("second")
    hooked.push()
    hooked.sweep()
    scene.work()
    hooked.sweep()
    assert (scene.row.outcome, hooked.calls()[0]["Reason"]) == ("stopped", "the deployment is stopped")
    scene.ask("start", ID=scene.key)
    hooked.sweep()
    scene.work()
    assert (scene.row.status, hooked.page()) == ("Running", "second")


def test_a_call_starts_a_sleeping_deployment(hooked: HookedDeployment) -> None:
    scene = hooked.scene
    scene.apply(hooked.tree() | {"sleep_after": "30m"})
    run_until_settled(scene.row)
    fall_asleep(scene.row)
    hooked.commit("second")
    hooked.push()
    hooked.sweep()
    run_until_settled(scene.row)
    assert (hooked.states(), scene.row.status, hooked.page()) == (["applied"], "Running", "second")


def test_a_call_runs_a_finished_task_again_within_its_time_limit(hooked: HookedDeployment) -> None:
    scene = hooked.scene
    task = factories.make_ensemble({"web": hooked.tree()["allocations"]["web"] | {"type": "task"}})
    scene.key = factories.submit_ensemble(scene.node, scene.alice, task, max_runtime_s=90).pk
    scene.work()
    assert scene.row.outcome == "completed"
    Hook.objects.all().delete()
    Deployment.objects.update(status="Completed")
    assert not list_file_digests_in_use()
    hooked.hook()
    assert list_file_digests_in_use()
    hooked.commit("second")
    hooked.call()
    hooked.sweep()
    assert (scene.row.outcome, hooked.page()) == ("", "second")
    assert load_version_ensemble(scene.row.version_id).max_runtime_s == 90


def test_each_hook_call_resolves_image_tags_again(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    fixed = "db@sha256:" + "d" * 64
    scene.run(make_shop_ensemble(db=make_service(fixed)))
    path = scene.ask("update/hook/new", ID=scene.key)["Path"]
    for letter in "aab":
        monkeypatch.setattr(WORKER_INTERFACES, "digest", lambda *_, letter=letter: "sha256:" + letter * 64)
        Client().post(path)
        redeploy.process_hook_calls(Hook.objects.get().pk)
        scene.work()
        Allocation.objects.update(image="sha256:" + "0" * 64)
    specs = load_version_ensemble(scene.row.version_id).allocations
    assert [specs[name].workload.document()["image"] for name in ("web", "db")] == [
        "web:1@sha256:" + "b" * 64,
        fixed,
    ]
    assert scene.row.version.number == 3


def test_the_rate_limit_loses_no_push(hooked: HookedDeployment, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(services, "CALL_RATE_LIMIT", SharedBuckets("few", 0.001, 2))
    answers = [hooked.push(branch) for branch in ("a", "b", "c", "main", "main")]
    assert [one.status_code for one in answers] == [200, 200, 200, 202, 200]
    assert answers[-1].json()["reason"] == "a call that waits brings its commit"
    assert hooked.states() == ["ignored", "ignored", "waiting"]


def test_hook_is_transferred_to_the_replacing_deployment(hooked: HookedDeployment) -> None:
    scene, old = hooked.scene, hooked.scene.key
    scene.key = factories.submit_ensemble(scene.node, scene.alice, hooked.tree(), replace_same=True).pk
    assert Hook.objects.get().deployment_id == old
    scene.work()
    deployment_advance(scene.key)
    assert Hook.objects.get().deployment_id == scene.key


def test_after_a_rollback_only_a_newer_commit_is_applied(hooked: HookedDeployment) -> None:
    def called() -> tuple[str, str]:
        hooked.call()
        hooked.sweep()
        hooked.scene.work()
        return hooked.states()[-1], hooked.page()

    hooked.commit("bad")
    assert called() == ("applied", "bad")
    hooked.scene.ask("update/rollback", ID=hooked.scene.key)
    hooked.scene.work()
    assert called() == ("ignored", "first")
    hooked.commit("mended")
    assert called() == ("applied", "mended")
