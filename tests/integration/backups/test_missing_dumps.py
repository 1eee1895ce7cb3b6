"""A backup without a current dump says so, and has the database's files. restic is real, the containers are played."""

from datetime import timedelta

import pytest
from django.utils import timezone

from deployments.addresses.traffic import record_deployment_uses
from deployments.backups.recovery_selectors import find_newest_backup
from deployments.backups.selectors import find_missing_dumps, list_volumes_to_back_up
from deployments.backups.services import report_unsavable_volumes
from deployments.models import Deployment
from deployments.quotas.services import set_quota
from deployments.services.stop import request_deployment_stop
from deployments.sleep.services import resume_sleep, wake_sleeping_deployment
from deployments.statements.requests import StopRequested
from node.backups.models import BackupRepository, Snapshot
from node.backups.services import expire_snapshots, sync_snapshot_rows
from node.models import Node, Volume
from node.notices.models import Notice
from tests.support.deployments import factories
from tests.support.deployments.idle_time import fall_asleep
from tests.support.deployments.updates import make_service, make_service_ensemble, run_until_settled
from tests.support.deployments.volume_copies import place
from tests.support.live.restore import restore_volume
from tests.support.rotation import rotate
from workers.backups.access import open_site_repository
from workers.backups.snapshots import back_up_volumes

__all__ = ["place"]
DUMP = {"command": ["dump"], "leave_out": ["/data"]}


def run_database(site, backup=DUMP) -> Deployment:
    site.volume("data", "latest rows")
    site.volume("dump", "old rows")
    ensemble = make_service_ensemble(db=make_service(volumes=["data:/data", "dump:/dump"], backup=backup)) | {
        "sleep_after": "30m"
    }
    deployment = factories.submit_ensemble(site.node, site.alice, ensemble, name="shop")
    run_until_settled(deployment)
    Volume.objects.update(last_allocation=deployment.allocations.get().pk)
    return deployment


def stop(deployment):
    request_deployment_stop(deployment, StopRequested("alice"))
    run_until_settled(deployment)


def crash(deployment):
    factories.report_ended(deployment.allocations.get(), "exit_code", 1)


def sleep_without_quota(deployment):
    fall_asleep(deployment)
    set_quota(deployment.owner, {"cpu_centicores": 1})


def back_up() -> dict[str, Snapshot]:
    outcomes = list(back_up_volumes(list_volumes_to_back_up(), reason="schedule"))
    assert not any(outcome.fault for outcome in outcomes)
    return {outcome.volume.name: outcome.snapshot for outcome in outcomes}


def add_snapshot(name, *, days_ago, incomplete=""):
    return Snapshot.objects.create(
        restic_id=f"{name}{days_ago}",
        volume=Volume.objects.get(name=name),
        name=name,
        incomplete=incomplete,
        created_at=timezone.now() - timedelta(days=days_ago),
    )


@pytest.mark.parametrize("end", rotate([stop, crash, sleep_without_quota], 1, others=pytest.mark.soak))
def test_backup_without_dump_is_incomplete_and_has_the_data(site, end):
    end(run_database(site))
    snapshots = back_up()
    assert "db of shop" in site.ask("info/backup", Name="dump")["Incomplete"]
    assert Notice.objects.get(title__contains="incomplete").to == site.alice
    assert restore_volume(site, snapshots["data"].pk, As="back") == ("done", "")
    assert (site.folder("back") / "notes").read_text() == "latest rows"


def test_owner_can_exclude_a_volume_and_the_incomplete_mark_survives_database_loss(site):
    stop(run_database(site))
    site.ask("backup/choose", Name="data")
    assert set(back_up()) == {"dump"}
    Snapshot.objects.all().delete()
    sync_snapshot_rows(open_site_repository().list_snapshots(), listed_at=timezone.now())
    assert Snapshot.objects.get().incomplete


def test_service_with_pause_needs_no_dump_while_all_its_files_are_saved(site):
    stop(run_database(site, {"command": ["checkpoint"], "pause": True}))
    assert not find_missing_dumps(list_volumes_to_back_up())
    site.ask("backup/choose", Name="data")
    Volume.objects.update(last_allocation="a later one-off")
    assert list(map(str, find_missing_dumps(list_volumes_to_back_up()))) == ["db of shop"]


def test_recovery_uses_excluded_database_files_only_if_no_dump_is_newer(site):
    stop(run_database(site))
    add_snapshot("dump", days_ago=3)
    files = add_snapshot("data", days_ago=2, incomplete="no dump")
    assert find_newest_backup(files.volume) == files
    add_snapshot("dump", days_ago=1)
    assert find_newest_backup(files.volume) is None


def test_keep_rules_spare_the_last_complete_backup(site):
    site.volume("dump")
    for days_ago, incomplete in ((9, ""), (8, ""), (7, "no dump"), (6, "no dump")):
        add_snapshot("dump", days_ago=days_ago, incomplete=incomplete)
    rules = BackupRepository(keep_daily=1, keep_weekly=0, keep_monthly=0)
    assert expire_snapshots(rules, [], now=timezone.now()) == ["dump7", "dump9"]


def test_owner_is_notified_when_the_machine_of_a_sleeping_service_is_off(site):
    fall_asleep(run_database(site))
    Node.objects.update(left_at=timezone.now())
    report_unsavable_volumes()
    assert Notice.objects.filter(to=site.alice, title="The volume dump has got no backup").exists()


def test_deployment_that_was_used_during_its_dump_stays_awake(site):
    deployment, woken_at = fall_asleep(run_database(site)), timezone.now()
    wake_sleeping_deployment(deployment.pk, "a backup")
    record_deployment_uses([deployment.pk], timezone.now())
    run_until_settled(deployment)
    assert not resume_sleep(deployment.pk, unused_since=woken_at)
    assert resume_sleep(deployment.pk, unused_since=timezone.now())
