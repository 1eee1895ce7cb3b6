"""Delete and prune: only what has ended, only one's own, rows and files gone, a tombstone of what was started."""

import os
import shutil
from datetime import timedelta
from pathlib import Path

import pytest
from django.db import transaction
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, AllocationTombstone, Deployment, DeploymentEvent, Job, Part
from deployments.removal.services import purge_deleted_deployments
from deployments.selectors import tombstones_visible_to, visible_to
from tests.support.deployments import factories
from tests.support.deployments.behaviors import BehaviorSite, site
from workers.logs.retention import RetainedOutput, enforce_log_retention, select_outputs_to_remove
from workers.logs.storage import RESULTS_ARCHIVE, get_logs_root

__all__ = ["site"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def finished(site: BehaviorSite, who, days_ago: int = 0) -> Deployment:
    made = site.ask(who, "new", Ensemble=factories.make_ensemble({"one": factories.make_allocation()}))[
        "EnsembleID"
    ]
    deployment_advance(made)
    row = Allocation.objects.get(deployment=made)
    assert factories.started(row)
    assert factories.report_ended(row, "completed")
    deployment_advance(made)
    Deployment.objects.filter(pk=made).update(completed_at=timezone.now() - timedelta(days=days_ago))
    return Deployment.objects.get(pk=made)


def test_deleted_deployment_is_purged_and_leaves_a_tombstone(site: BehaviorSite) -> None:
    ended = finished(site, site.alice)
    assert ended.status == "Completed"
    assert site.ask(site.alice, "delete", ID=ended.pk)["OK"]
    assert not visible_to(site.alice).exists()
    removed: list[str] = []
    assert purge_deleted_deployments(removed.append) == 1
    assert removed == [ended.pk]
    assert not Deployment.objects.exists() and not DeploymentEvent.objects.exists()
    stone = tombstones_visible_to(site.alice).get()
    assert (stone.deployment_id, stone.name, stone.status) == (ended.pk, "here.one", "completed")
    assert stone.owner_did == stone.deleted_by == site.alice.did
    assert stone.started_at and stone.ended_at
    assert not tombstones_visible_to(site.bob).exists()
    assert purge_deleted_deployments(removed.append) == 0


def test_purge_waits_until_another_site_has_been_told_to_stop(site: BehaviorSite) -> None:
    ended = finished(site, site.alice)
    part = Part.objects.create(
        deployment=ended,
        site="did:key:zThere",
        epoch=1,
        state="reverting",
        stop_asked_at=timezone.now(),
    )
    site.ask(site.alice, "delete", ID=ended.pk)
    assert not visible_to(site.alice).exists()
    assert purge_deleted_deployments(lambda key: None) == 0
    late = timezone.now() - timedelta(seconds=NUMBERS.job_orphaned_s + 1)
    for values in ({"state": "ended"}, {"stop_asked_at": late}):
        with transaction.atomic():
            Part.objects.filter(pk=part.pk).update(**values)
            assert purge_deleted_deployments(lambda key: None) == 1
            transaction.set_rollback(True)


def test_purge_of_a_guest_job_waits_until_its_site_knows_the_outcome(site: BehaviorSite) -> None:
    ended = finished(site, site.alice)
    job = Job.objects.create(deployment=ended, site="did:key:zThere", epoch=1, confirmed_at=timezone.now())
    site.ask(site.alice, "delete", ID=ended.pk)
    assert purge_deleted_deployments(lambda key: None) == 0
    late = timezone.now() - timedelta(seconds=NUMBERS.job_orphaned_s + 1)
    for values in ({"over": True}, {"confirmed_at": late}):
        with transaction.atomic():
            Job.objects.filter(pk=job.pk).update(**values)
            assert purge_deleted_deployments(lambda key: None) == 1
            transaction.set_rollback(True)


def test_running_or_foreign_deployment_is_not_deleted(site: BehaviorSite) -> None:
    made = site.ask(
        site.alice, "new", Ensemble=factories.make_ensemble({"one": factories.make_allocation()})
    )["EnsembleID"]
    with pytest.raises(Refusal) as runs:
        site.ask(site.alice, "delete", ID=made)
    assert runs.value.code == "deployment_not_ended" and f"./dms stop {made[:8]}" in runs.value.hint
    ended = finished(site, site.alice)
    with pytest.raises(Refusal) as stranger:
        site.ask(site.bob, "delete", ID=ended.pk)
    assert stranger.value.status == 404
    with pytest.raises(Refusal) as others:
        site.ask(site.bob, "prune", All=True, AllOwners=True)
    assert others.value.status == 403
    assert site.ask(site.bob, "prune", All=True)["Total"] == 0
    assert Deployment.objects.filter(delete_wanted=False).count() == 2


def test_prune_deletes_deployments_that_ended_before_the_cutoff(site: BehaviorSite) -> None:
    old, new = finished(site, site.alice, 9), finished(site, site.alice, 1)
    assert site.ask(site.alice, "prune", Before="7d", DryRun=True)["Deployments"] == [old.pk]
    assert visible_to(site.alice).count() == 2
    assert site.ask(site.alice, "prune", Before="7d")["Deployments"] == [old.pk]
    assert list(visible_to(site.alice)) == [new]
    assert site.ask(site.alice, "prune", All=True)["Total"] == 1
    assert AllocationTombstone.objects.count() == 2
    for wrong in ({}, {"All": True, "Before": "7d"}, {"Before": "last week"}):
        with pytest.raises(Refusal):
            site.ask(site.alice, "prune", **wrong)


def test_oldest_logs_are_removed_first() -> None:
    kept = [RetainedOutput(Path(str(age)), 1000.0 - age, 10) for age in (1, 2, 3, 50)]
    assert [one.at for one in select_outputs_to_remove(kept, now=1000, most_s=40, max_bytes=99)] == [950.0]
    assert [one.at for one in select_outputs_to_remove(kept, now=1000, most_s=99, max_bytes=25)] == [
        997.0,
        950.0,
    ]


def test_array_logs_are_removed_only_for_size_and_not_for_age() -> None:
    old = RetainedOutput(Path("old"), 0.0, 10, ageless=True)
    assert select_outputs_to_remove([old], now=1000, most_s=40, max_bytes=99) == []
    assert select_outputs_to_remove([old], now=1000, most_s=40, max_bytes=9) == [old]


def test_owner_with_the_most_logs_loses_their_oldest_first() -> None:
    old = RetainedOutput(Path("old"), 900.0, 10, owner=1)
    flood = [RetainedOutput(Path(str(age)), 1000.0 - age, 10, owner=2) for age in range(5)]
    assert select_outputs_to_remove([old, *flood], now=1000, most_s=999, max_bytes=30) == flood[2:]


def test_orphaned_log_folders_are_removed(site: BehaviorSite) -> None:
    shutil.rmtree(get_logs_root(), ignore_errors=True)  # what tests before this one kept
    ended = finished(site, site.alice)
    for name in (ended.pk, "f" * 64):
        folder = get_logs_root() / name / "here.one" / "attempt-1"
        folder.mkdir(parents=True)
        (folder / "stdout.log").write_text("kept\n")
        os.utime(get_logs_root() / name, (0, 0))
    assert enforce_log_retention(timezone.now()) == 1
    assert (get_logs_root() / ended.pk / "here.one" / "attempt-1" / "stdout.log").exists()
    assert not (get_logs_root() / ("f" * 64)).exists()
    assert enforce_log_retention(timezone.now() + timedelta(days=365)) == 1
    assert not (get_logs_root() / ended.pk / "here.one" / "attempt-1").exists()


def test_results_that_await_their_conversion_outlive_their_log(site, monkeypatch):
    shutil.rmtree(get_logs_root(), ignore_errors=True)
    monkeypatch.setitem(NUMBERS.__dict__, "log_kept_max_bytes", 1)
    (folder := get_logs_root() / finished(site, site.alice).pk / "here.one" / "attempt-1").mkdir(parents=True)
    (folder / "stdout.log").write_text("too long\n")
    (folder / RESULTS_ARCHIVE).write_bytes(bytes(1_000))
    enforce_log_retention(timezone.now() + timedelta(days=400))
    assert [path.name for path in folder.iterdir()] == [RESULTS_ARCHIVE]
