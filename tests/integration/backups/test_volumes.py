"""Volumes of one real disk are saved by restic and come back: what is kept, what refuses, and what is left."""

import os
import shutil
import subprocess
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import DEFAULT, Mock, patch

import pytest
from django.utils import timezone

from capabilities.services import ensure_user_identity
from deployments.backups.selectors import describe_skipped_volumes, list_volumes_to_back_up
from deployments.backups.services import record_backup_outcome
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Transfer, VolumeBackup
from deployments.quotas.services import set_quota
from deployments.worker_interfaces import OpenFailedError
from dmsweb.accounts.services import create_user
from node.backups.models import Snapshot
from node.backups.services import sync_snapshot_rows
from node.models import Volume
from node.notices.models import Notice
from tests.support import trees
from tests.support.deployments import factories
from tests.support.deployments.volume_copies import VolumeSite, get_refusal
from tests.support.deployments.volume_copies import place as place
from tests.support.live.restore import restore_volume
from tests.support.rotation import rotate
from tests.support.trees import MIB, describe_folder
from workers.backups import owners, snapshots
from workers.backups.access import get_backup_work_path, open_site_repository
from workers.backups.mirror import Mirror, trim_mirrors
from workers.backups.restic import Restic
from workers.backups.restore import delete_fetched_snapshots, restore_snapshot_to_folder
from workers.backups.snapshots import (
    back_up_volumes,
    build_mount_view_command,
    can_create_mount_view,
    run_requested_backups,
)
from workers.docker.engine import build_unreachable_error
from workers.exec import terminals


def filled(folder: Path) -> None:
    trees.fill_folder(folder)
    (folder / "nowhere").unlink()  # restic 0.14 stores the target of a link as UTF-8


def saved(site: VolumeSite, name: str) -> int:
    assert site.ask("backup", Name=name)["Saving"]
    run_requested_backups(site.alice.pk)
    state = site.ask("info/backup", Name=name)
    assert (state["Saving"], state["Fault"]) == (False, "")
    return int(state["Newest"])


def noted(site: VolumeSite, name: str) -> int:
    """Return the number of a backup of which only the row exists."""
    volume = site.volume(name)
    place = {"volume": volume, "node": site.node, "owner": site.alice, "folder": volume.folder, "name": name}
    return Snapshot.objects.create(restic_id="0" * 64, root=name, size_bytes=20 * MIB, **place).pk


@pytest.mark.parametrize("root", rotate([True, False], 1, others=pytest.mark.soak))
def test_volume_is_restored_in_place_with_owners_links_and_unusual_names(
    site: VolumeSite, root: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(owners, "is_root", lambda: root and os.geteuid() == 0)
    used = site.volume("data").mounted_at
    filled(site.folder("data"))
    before, number = describe_folder(site.folder("data")), saved(site, "data")
    (site.folder("data") / "notes").write_text("spoilt")
    (site.folder("data") / "later").touch()
    assert restore_volume(site, number, Replace=True) == ("done", "")
    assert describe_folder(site.folder("data")) == before
    assert (site.names(), Volume.objects.get(name="data").mounted_at) == (["data"], used)
    delete_fetched_snapshots()
    assert not list(get_backup_work_path("restores").iterdir())


@pytest.mark.parametrize(
    ("saves", "restores"),
    rotate([(True, False), (True, True), (False, True), (False, False)], 1, others=pytest.mark.soak),
)
def test_volumes_of_a_lost_machine_are_restored_with_or_without_root(
    site: VolumeSite, saves: bool, restores: bool, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(owners, "is_root", lambda: saves and os.geteuid() == 0)
    site.volume("data")
    filled(folder := site.folder("data"))
    (folder / os.fsdecode(b"\xff\xfe")).unlink()  # restic lists no owner for such a name
    snapshot = Snapshot.objects.get(pk=saved(site, "data"))
    monkeypatch.setattr(owners, "is_root", lambda: restores and os.geteuid() == 0)
    (tmp_path / "new").mkdir()
    restore_snapshot_to_folder(open_site_repository(), snapshot, tmp_path / "new" / "data")
    expected = describe_folder(folder)
    assert describe_folder(tmp_path / "new" / "data") == expected
    assert [one.name for one in (tmp_path / "new").iterdir()] == ["data"]


def test_backup_outlasts_lost_answers_of_the_engine(
    site: VolumeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshots, "can_create_mount_view", lambda: False)
    monkeypatch.setattr(snapshots, "BUSY_RETRY_S", 0)
    site.volume("data")
    (site.folder("data") / "notes").write_text("precious")
    lost = build_unreachable_error("starting the helper: timed out")

    with patch.object(
        terminals,
        "start_volume_endpoint",
        wraps=terminals.start_volume_endpoint,
        side_effect=[lost, lost, DEFAULT],
    ):
        number = saved(site, "data")

    assert restore_volume(site, number, As="other") == ("done", "")
    assert (site.folder("other") / "notes").read_text() == "precious"


@pytest.mark.ci
def test_deleted_volume_can_be_restored_and_its_mirror_is_removed(
    site: VolumeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshots, "can_create_mount_view", lambda: False)
    monkeypatch.setattr("workers.backups.mirror.FREE_PART", 0)
    site.volume("data", "precious")
    number = saved(site, "data")
    assert list(get_backup_work_path("mirrors").iterdir())
    site.ask("delete", Name="data")
    trim_mirrors()
    assert not list(get_backup_work_path("mirrors").iterdir())
    assert [one["ID"] for one in site.ask("list/backups", Name="data")["Backups"]] == [number]
    assert restore_volume(site, number, As="other") == ("done", "")
    assert restore_volume(site, number) == ("done", "")
    assert [(site.folder(name) / "notes").read_text() for name in site.names()] == ["precious"] * 2


@pytest.mark.parametrize("root", rotate([False, True], 1, others=pytest.mark.soak))
def test_single_file_is_restored_with_its_owner_and_overwrites_only_on_request(
    site: VolumeSite, root: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(owners, "is_root", lambda: root and os.geteuid() == 0)
    site.volume("data")
    filled(folder := site.folder("data"))
    (file := folder / "deep" / "a [b]*").parent.mkdir()
    file.write_bytes(b"x" * (MIB + 1))
    file.chmod(0o640)
    if os.geteuid() == 0:
        os.chown(file, 123, 456)
    before, number = describe_folder(folder)["deep/a [b]*"], saved(site, "data")
    listed = site.ask("restore/files", Backup=number, Path="deep/../deep/")
    assert [(one["Path"], one["SizeBytes"]) for one in listed["Files"]] == [("/deep/a [b]*", MIB + 1)]
    assert site.ask("restore/files", Backup=number, Limit=1)["Files"][0]["Path"] == "/db"
    get_refusal("not_found", site, "restore/files", Backup=number, Path="/../owners")
    file.write_text("newer")
    assert "already" in restore_volume(site, number, File="deep/a [b]*")[1]
    assert restore_volume(site, number, File="deep/a [b]*", FileAs="old/one") == ("done", "")
    assert file.read_text() == "newer"
    assert restore_volume(site, number, File="deep/a [b]*", Replace=True) == ("done", "")
    for name in ("deep/a [b]*", "old/one"):
        found = describe_folder(folder)[name]
        assert (found[:3], found[4]) == (before[:3], before[4])
    assert "no file" in restore_volume(site, number, File="outside", FileAs="x")[1]
    assert "no file" in restore_volume(site, number, File="missing", FileAs="x")[1]


@pytest.mark.ci
def test_a_damaged_backup_leaves_the_volume_as_it_is(site: VolumeSite, tmp_path: Path) -> None:
    site.volume("data", "old" * MIB)
    number = saved(site, "data")
    (site.folder("data") / "notes").write_text("new")
    before = describe_folder(site.folder("data"))["notes"]
    for pack in (tmp_path / "repository" / "data").glob("*/*"):
        if not list(get_backup_work_path("restic").glob(f"cache/*/data/*/{pack.name}")):
            pack.chmod(0o600)
            pack.write_bytes(bytes(pack.stat().st_size))
    for asked in ({}, {"File": "notes"}):
        assert restore_volume(site, number, Replace=True, **asked)[0] == "failed"
        found = describe_folder(site.folder("data"))
        assert (site.names(), list(found), found["notes"]) == (["data"], [".", "notes"], before)


@pytest.mark.ci
def test_restore_is_refused_for_other_users_over_quota_or_while_the_volume_is_mounted(
    site: VolumeSite,
) -> None:
    number = noted(site, "data")
    get_refusal("not_found", site, "restore", site.bob, Backup=number, As="mine")
    get_refusal("not_found", site, "restore/files", site.bob, Backup=number)
    assert site.ask("list/backups", site.bob)["Total"] == 0
    assert "another name" in get_refusal("volume_exists", site, "restore", Backup=number)
    get_refusal("gone", site, "restore", Backup=number, As="none", File="notes")
    allocation = site.mounting("data")
    for asked in ({}, {"File": "notes"}):
        assert "stop uses-data" in get_refusal(
            "volume_mounted", site, "restore", Backup=number, Replace=True, **asked
        )
    Allocation.objects.filter(pk=allocation.pk).update(status="completed")
    set_quota(site.alice, {"disk_bytes": 10 * MIB})
    assert "quota" in get_refusal("no_room", site, "restore", Backup=number, As="other")
    assert not Transfer.objects.exists()


@pytest.mark.ci
def test_a_restore_does_not_replace_a_volume_that_was_used_after_it_was_asked_for(site: VolumeSite) -> None:
    key = site.ask("restore", Backup=noted(site, "data"), Replace=True)["ID"]
    Volume.objects.update(mounted_at=timezone.now())
    transfer = site.worked(key)
    assert (transfer.state, transfer.reason) == ("failed", "a deployment has mounted data meanwhile")


def test_volume_is_excluded_by_its_owner_or_by_all_its_services(site: VolumeSite) -> None:
    for name in ("cache", "shared", "scratch", "lost"):
        site.volume(name)
    first = factories.make_allocation("service", volumes=["cache:/cache", "shared:/shared"])
    services = {
        "a": first | {"backup": {"leave_out": ["/cache/", "/shared"]}},
        "b": factories.make_allocation("service", volumes=["shared:/shared"]),
    }
    deployment = factories.submit_ensemble(
        site.node, site.alice, factories.make_ensemble(services), name="app"
    )
    deployment_advance(deployment.pk)
    assert site.ask("backup/choose", Name="scratch")["LeftOutBy"] == "its owner"
    Volume.objects.filter(name="lost").update(missing_at=timezone.now())
    assert [one.name for one in list_volumes_to_back_up()] == ["shared"]
    assert describe_skipped_volumes() == [f"lost of alice on {site.node.name}: its files are gone"]
    assert [one["Name"] for one in site.ask("backup/deployment", Deployment="app")["Volumes"]] == ["shared"]
    get_refusal("not_saved", site, "backup", Name="lost")


def test_failing_volume_reports_its_error_and_does_not_block_other_backups(site: VolumeSite) -> None:
    volumes = [site.volume(name) for name in ("first", "second")]
    shutil.rmtree(site.folder("first"))
    first, second = back_up_volumes(volumes, reason="schedule")
    assert (first.snapshot, bool(first.fault), second.fault) == (None, True, "")
    assert VolumeBackup.objects.get(volume=volumes[0]).fault == first.fault
    assert list(Snapshot.objects.all()) == [second.snapshot]


def test_restic_gets_a_view_in_which_no_link_leads_out_of_the_volume(tmp_path: Path) -> None:
    if not can_create_mount_view():
        pytest.skip("this user may not mount, so volumes go through a mirror")
    (tmp_path / "volume").mkdir()
    (tmp_path / "secret").write_text("secret")
    (tmp_path / "volume" / "swapped").symlink_to(tmp_path)
    read = [*build_mount_view_command(tmp_path / "volume"), "cat", "volume/swapped/secret"]
    done = subprocess.run(read, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=30)
    assert done.returncode == 1 and not done.stdout


def test_deleted_volume_is_not_restored_beside_its_copy_without_a_target(site: VolumeSite) -> None:
    number = noted(site, "data")
    Volume.objects.update(node=factories.make_node())
    Snapshot.objects.update(volume=None)
    assert "another one called data" in get_refusal(
        "volume_elsewhere", site, "restore", Backup=number, Replace=True
    )
    assert site.ask("restore", Backup=number, To=site.node.peer_id)["State"] == "copying"


def test_volume_name_resolves_to_the_own_volume_even_without_backups(site: VolumeSite) -> None:
    number, root = noted(site, "data"), ensure_user_identity(create_user("root", admin=True))

    def listed(name: str) -> list[int]:
        return [one["ID"] for one in site.ask("list/backups", root, Name=name)["Backups"]]

    assert listed("data") == [number]
    Volume.objects.create(node=site.node, owner=root, folder="other", name="data")
    assert (listed("data"), listed("alice/data")) == ([], [number])


@pytest.mark.ci
def test_an_operator_neither_sees_nor_restores_the_backups_of_others(site: VolumeSite) -> None:
    number, operator = noted(site, "data"), ensure_user_identity(create_user("opa", role="operator"))
    assert site.ask("list/backups", operator)["Backups"] == []
    get_refusal("not_found", site, "restore", operator, Backup=number, Replace=True)
    get_refusal("not_found", site, "restore/files", operator, Backup=number)
    get_refusal("not_authorized", site, "backup/choose", operator, Name="data")


def test_owner_is_notified_once_per_cause_until_a_backup_succeeds(site: VolumeSite) -> None:
    one, other = site.volume("one"), site.volume("other")
    ends = [
        (one, "exit code 1"),
        (other, "exit code 2"),
        (one, "a disk is full"),
        (one, ""),
        (one, "a disk is full"),
    ]
    for volume, fault in ends:
        record_backup_outcome(volume, requested_at=None, error=fault)
    told = Notice.objects.values_list("to", "title", "path")
    assert (
        list(told) == [(site.alice.pk, "The volume one has got no backup", f"/volumes/{one.pk}/backups/")] * 3
    )


def test_changing_the_repository_reports_the_backups_left_behind(site: VolumeSite, tmp_path: Path) -> None:
    noted(site, "data")
    root = ensure_user_identity(create_user("root", admin=True))
    assert site.ask("/dms/backup/set", root, KeepDaily=3)["LeftBehind"] == ""
    said = site.ask("/dms/backup/set", root, Address=str(tmp_path / "other"))["LeftBehind"]
    assert f"1 backup of 1 volume, which stay in {tmp_path / 'repository'}" in said


@pytest.mark.parametrize(
    ("is_direct", "writes"), rotate([(True, 100), (True, 1), (False, 100)], 1, others=pytest.mark.soak)
)
def test_volume_that_keeps_changing_during_its_backup_is_reported(
    site: VolumeSite, monkeypatch: pytest.MonkeyPatch, is_direct: bool, writes: int
) -> None:
    if is_direct and not (owners.is_root() and can_create_mount_view()):
        pytest.skip("only root reads volumes directly")
    monkeypatch.setattr(snapshots, "can_create_mount_view", lambda: is_direct)
    site.volume("data")
    reader, method = (Restic, "backup") if is_direct else (Mirror, "update")
    read, steps = getattr(reader, method), iter(range(writes))

    def read_and_write(*arguments, **options):
        outcome = read(*arguments, **options)
        if (step := next(steps, None)) is not None:
            (site.folder("data") / "notes").write_text(f"step {step}")
        return outcome

    monkeypatch.setattr(reader, method, read_and_write)
    saved(site, "data")
    is_reported = writes > 1
    assert ("changed while" in site.ask("info/backup", Name="data").get("Incomplete", "")) == is_reported
    assert Notice.objects.filter(to=site.alice, title__contains="incomplete").exists() == is_reported
    Snapshot.objects.all().delete()
    sync_snapshot_rows(open_site_repository().list_snapshots(), listed_at=timezone.now())
    assert ("changed while" in Snapshot.objects.get().incomplete) == is_reported


def test_backup_outlasts_a_late_answer_to_its_pause(
    site: VolumeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshots, "BUSY_RETRY_S", 0)
    site.volume("data")
    (site.folder("data") / "notes").write_text("precious")
    writer = Mock(wishes=Mock(pause=True, command=None))
    pause = Mock(side_effect=[OpenFailedError("no_answer", "the machine did not answer"), nullcontext()])
    monkeypatch.setattr(snapshots, "list_volume_writers", lambda _: [writer])
    monkeypatch.setattr(snapshots, "_pause_writers", pause)

    (outcome,) = back_up_volumes(list(Volume.objects.all()), reason="schedule")

    assert (outcome.fault, pause.call_count) == ("", 2)
    assert outcome.snapshot
