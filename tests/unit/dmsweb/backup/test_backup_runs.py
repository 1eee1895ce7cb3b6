"""When backups and proofs are due, whom their faults reach, and how rows follow the repository."""

from datetime import UTC, datetime, timedelta

import pytest
from django.utils import timezone

from dmsweb.backup import tasks
from dmsweb.launch.doctor.backups import check_backup_status
from node.actors.invocation import invoke
from node.backups.models import BackupRepository, BackupRun, Snapshot
from node.backups.rules import ListedSnapshot, SnapshotTags
from node.backups.services import (
    build_volume_snapshot_tags,
    expire_snapshots,
    finish_backup_run,
    read_site_did_column,
    request_backup_run,
    request_due_backup_runs,
    requeue_backup_run,
    start_next_backup_run,
    sync_snapshot_rows,
)
from node.models import Volume
from node.notices.models import Notice

DUE = datetime(2026, 3, 18, 3, tzinfo=UTC)
DAY = timedelta(days=1)


@pytest.fixture
def row(people):
    return BackupRepository.objects.create(address="/mnt/b", sealed=b"", schedule="0 3 * * *", backup_at=DUE)


def kinds():
    return list(BackupRun.objects.values_list("kind", flat=True))


def told():
    return list(Notice.objects.order_by("pk").values_list("to__user__username", "title"))


def test_scheduled_backup_is_requested_once_when_due(row):
    request_due_backup_runs(DUE - timedelta(seconds=1))
    assert kinds() == []
    request_due_backup_runs(DUE)
    finish_backup_run(start_next_backup_run(), "saved")
    request_due_backup_runs(DUE + timedelta(minutes=1))
    assert kinds() == ["backup"]


def test_a_site_that_was_down_makes_one_backup_for_all_missed_times(row):
    request_due_backup_runs(DUE + 30.5 * DAY)
    row.refresh_from_db()
    assert (kinds(), row.backup_at) == (["backup"], DUE + 31 * DAY)


def test_clock_jump_into_the_future_does_not_stop_backups_and_restore_checks(row):
    BackupRepository.objects.update(backup_at=DUE + 999 * DAY, proof_at=DUE + 999 * DAY)
    request_due_backup_runs(DUE)
    row.refresh_from_db()
    assert (kinds(), row.backup_at, row.proof_at) == ([], DUE + DAY, DUE + 7 * DAY)


def test_consecutive_failures_send_operators_one_notice_without_error_details(row):
    for faults in (["hidden"], ["hidden"], [], ["hidden"]):
        finish_backup_run(request_backup_run("backup"), "1 volume could not be saved", faults)
    assert told() == [("alice", "The backup failed")] * 2
    assert set(Notice.objects.values_list("text", "path")) == {("1 volume could not be saved.", "/backups/")}


def test_hanging_backup_is_reported_as_overdue_by_notice_and_doctor(row, people):
    BackupRepository.objects.update(backup_at=None)
    request_backup_run("backup")
    BackupRun.objects.update(created_at=timezone.now() - DAY)
    request_due_backup_runs(timezone.now())
    request_due_backup_runs(timezone.now())
    assert told() == [("alice", "The backup is overdue")]
    answer = invoke(
        identity=people.identity("alice"), path="/dms/backup/status", payload={}, source="web"
    ).wire()
    assert answer["Trouble"] == "the backup is overdue" and not check_backup_status(answer).ok


def test_a_run_that_kills_its_worker_is_given_up_but_restarts_do_not_count(row):
    run = request_backup_run("backup")
    for _ in range(5):
        requeue_backup_run(start_next_backup_run())
    assert [start_next_backup_run().tries for _ in range(3)] == [1, 2, 3]
    tasks.execute_backup_runs()
    run.refresh_from_db()
    assert run.state == "failed" and "killed 3 times" in run.faults


def test_snapshot_rows_are_synced_from_tags_of_finished_snapshots_of_this_site(row, people):
    now, bob = timezone.now(), people.identity("bob")
    volume = Volume.objects.create(
        node=people.node, owner=bob, folder="f", name="data", created_at=now - 5 * DAY
    )
    listed = [
        ListedSnapshot("a" * 64, "data", now - 9 * DAY, build_volume_snapshot_tags(volume, reason="request")),
        ListedSnapshot("b" * 64, "data", now - 3 * DAY, build_volume_snapshot_tags(volume, reason="request")),
        ListedSnapshot("c" * 64, "data", now - 3 * DAY, build_volume_snapshot_tags(volume, reason="draft")),
        ListedSnapshot("d" * 64, "site", now - 3 * DAY, SnapshotTags("did:key:another", "schedule")),
        ListedSnapshot("e" * 64, "site", now - 3 * DAY, SnapshotTags(read_site_did_column(), "schedule")),
    ]
    for name, at in (("e", now - DAY), ("0", now - DAY), ("1", now)):
        Snapshot.objects.create(restic_id=name * 8, created_at=at)
    assert sync_snapshot_rows(listed, listed_at=now) == 1
    rows = {one.restic_id[0]: (one.volume, one.owner) for one in Snapshot.objects.all()}
    assert rows == {"a": (None, bob), "b": (volume, bob), "e": (None, None), "1": (None, None)}
    assert expire_snapshots(row, listed, now=now) == ["c" * 64]


def test_failure_with_a_different_cause_sends_a_new_notice(row):
    for fault in (
        "db of ann: exit code 1",
        "db of ann: exit code 2",
        "the repository's server cannot be reached",
    ):
        finish_backup_run(request_backup_run("backup"), "it has failed", [fault])
    assert told() == [("alice", "The backup failed")] * 2
