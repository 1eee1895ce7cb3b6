"""A service whose machine is lost comes back from its backups, or waits and says why. It never begins empty."""

import uuid
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from django.db.models import F
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText
from capabilities.services import ensure_user_identity
from deployments.backups.recovery import discard_orphaned_recoveries
from deployments.backups.selectors import list_volumes_to_back_up
from deployments.backups.services import set_backup_exclusion
from deployments.bids.services.rounds import OWN_MACHINES
from deployments.engine.desired_state import start_ended_deployment
from deployments.machines.loss import handle_node_heartbeat
from deployments.models import Allocation, Bid, Deployment, Transfer, Update
from deployments.moves.services import plan_move
from deployments.plans.plan import plan_placement
from deployments.quotas.services import set_quota
from deployments.remote.rules import LOST_TIMEOUT_WHILE_STARTING
from deployments.rules import states
from deployments.rules.states import TRANSFER_OPEN, TransferState
from deployments.services.pause_marks import mark_asleep
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from deployments.transfers import progress
from deployments.transfers.services import abort_transfer, cancel_transfer, set_transfer_state
from deployments.volumes.removal import delete_volume, list_leftover_volumes
from dmsweb.accounts.services import create_user
from node.backups.models import BackupRepository, Snapshot
from node.models import Node, Onboarding, Volume
from node.notices.models import Notice
from node.outside import OUTSIDE
from node.volumes.person_keys import derive_keeper_folder
from node.volumes.services import (
    record_volume_mount,
    rename_pending_volume_folders,
    rename_volume_row,
    sync_volume_rows,
)
from node.workers.services import mark_node_offline
from tests.support.deployments import factories, fake_provider
from tests.support.deployments.fake_provider import FakeProvider
from tests.support.deployments.lost_nodes import backdate_loss
from tests.support.deployments.node_removal import remove_node
from tests.support.deployments.updates import change_ensemble, run_until_settled
from tests.support.node.messaging import LocalSite
from workers.volumes.folders import get_volume_folder, scan_volume_folders, set_volume_folder_aside

pytestmark = pytest.mark.ci

ACROSS = pytest.mark.django_db(transaction=True, databases=["default", "nonces"])


def database(*names: str, word: str = "restore", **members: Any) -> dict[str, Any]:
    mounts = [{"type": "local", "src": name, "mount_destination": f"/{name}"} for name in names]
    return factories.make_ensemble(
        {"db": factories.make_allocation("service", volumes=mounts, **members)},
        nodes={"here": {"allocations": ["db"], "failure_recovery": word}},
    )


class Lab:
    """A site with backups. `first` has the volumes, `second` is free, and the host node takes no work."""

    def __init__(self) -> None:
        self.host = factories.make_node()
        self.owner = ensure_user_identity(create_user("alice"))
        self.first, self.second = factories.make_node(), factories.make_node()
        Onboarding.objects.filter(node=self.host).delete()
        for node in (self.first, self.second):
            handle_node_heartbeat(node, timezone.now(), starting=True)
        BackupRepository.objects.create(address="/backups", sealed=b"", restic_id="1", schedule="0 3 * * *")

    def volume(self, name: str, *, saved: bool = True, node: Node | None = None) -> Volume:
        folder = derive_keeper_folder(self.owner.did)
        row = record_volume_mount(
            node or self.first, owner=self.owner, folder=folder, name=name, now=timezone.now()
        )
        if saved:
            self.save(row, hours_ago=3)
        return row

    def save(self, volume: Volume, *, hours_ago: float) -> Snapshot:
        place = {"node": volume.node, "owner": self.owner, "folder": volume.folder, "name": volume.name}
        at = timezone.now() - timedelta(hours=hours_ago)
        return Snapshot.objects.create(restic_id=uuid.uuid4().hex, volume=volume, created_at=at, **place)

    def deploy(self, tree: dict[str, Any], **asked: Any) -> Deployment:
        row = factories.submit_ensemble(self.host, self.owner, tree, **asked)
        run_until_settled(row)
        Volume.objects.filter(last_allocation="").update(last_allocation=f"{row.pk}_here.db")
        return row

    def lost(self, *names: str) -> Deployment:
        """Return a service with these volumes whose machine has just been lost."""
        for name in names:
            self.volume(name)
        row = self.deploy(database(*names))
        backdate_loss(self.first)
        step(row)
        return row

    def start(self, row: Deployment) -> None:
        start_ended_deployment(row.pk, actor=self.owner.did, name="alice", now=timezone.now())
        step(row)


@pytest.fixture
def lab(db: None, monkeypatch: pytest.MonkeyPatch) -> Lab:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    made = Lab()
    monkeypatch.setenv("DMS_NODE_ID", str(made.host.pk))
    return made


def step(row: Deployment) -> None:
    """Let the sweeps and the workers do what they can, without the pause between two bidding rounds."""
    for _ in range(2):
        # Played machines send no reports, and a slow run would lose them.
        Node.objects.filter(lost_at=None, last_seen_at__isnull=False).update(last_seen_at=timezone.now())
        row.bid_requests.update(created_at=F("created_at") - timedelta(hours=1))
        run_until_settled(row)
    discard_orphaned_recoveries()


def restores() -> list[Transfer]:
    return list(Transfer.objects.filter(state__in=TRANSFER_OPEN).order_by("name"))


def finish(restore: Transfer) -> None:
    """Store what the worker stores for a restore that succeeds."""
    asked = progress.build_receive_request(restore, progress.require_transfer_source(restore))
    progress.open_transfer_copy(restore, asked)
    set_transfer_state(restore, TransferState.FINISHING)
    progress.complete_transfer(restore, asked)


def recovered(row: Deployment) -> None:
    assert restores()
    for restore in restores():
        finish(restore)
    step(row)


def runs_on(row: Deployment) -> list[Node]:
    told = row.instances.filter(desired="run").exclude(status__in=states.ALLOCATION_TERMINAL)
    return [instance.node for instance in told]


def names_on(node: Node) -> list[str]:
    """Return the names of a node's volumes, without the time in those that are kept."""
    rows = Volume.objects.filter(node=node, delete_wanted=False)
    return [name.partition("-20")[0] for name in rows.values_list("name", flat=True)]


def timeline(row: Deployment) -> str:
    return "\n".join(row.events.values_list("text", flat=True))


def back(node: Node) -> None:
    handle_node_heartbeat(node, timezone.now())


def test_service_starts_from_the_newest_backups_once_all_are_restored_and_reports_their_age(lab: Lab) -> None:
    data, _ = lab.volume("data"), lab.volume("logs")
    newest = lab.save(data, hours_ago=2)
    row = lab.deploy(database("data", "logs"))
    backdate_loss(lab.first)
    step(row)
    of_data, of_logs = restores()
    assert (of_data.snapshot, of_data.target) == (newest.restic_id, lab.second)
    assert row.reason == f"restoring the volumes of the workload on {lab.second.name} from their backups"
    finish(of_data)
    step(row)
    assert (runs_on(row), names_on(lab.first), restores()) == ([], ["data", "logs"], [of_logs])
    assert lab.second not in {volume.node for volume in list_volumes_to_back_up()}

    recovered(row)
    assert (row.status, runs_on(row)) == (states.RUNNING, [lab.second])
    assert (names_on(lab.first), names_on(lab.second)) == (["data-lost", "logs-lost"], ["data", "logs"])
    data.refresh_from_db()
    for told in (timeline(row), Notice.objects.get(title__endswith="goes on from its backup").text):
        assert f"which is 2 h old; the one on {lab.first.name} is kept as {data.name}" in told
        assert "which is 3 h old" in told and "stays behind" not in told
    assert {volume.node for volume in list_volumes_to_back_up()} == {lab.second}
    assert {snapshot.volume.node for snapshot in Snapshot.objects.all()} == {lab.second}


def test_old_volume_of_a_returned_machine_is_never_reused_and_outlives_the_deployment(lab: Lab) -> None:
    row = lab.lost("data")
    recovered(row)
    back(lab.first)
    change_ensemble(row, database("data", execution={"type": "process", "cmd": ["other"]}))
    step(row)
    assert runs_on(row) == [lab.second]
    request_deployment_stop(row, StopRequested("alice"))
    step(row)
    lab.start(row)
    assert runs_on(row) == [lab.second]
    request_deployment_stop(row, StopRequested("alice"))
    step(row)
    assert [left.volume.node for left in list_leftover_volumes(row, [row.pk], lab.owner)] == [lab.second]
    assert runs_on(lab.deploy(database("data"), name="later")) == [lab.second]


def test_second_loss_restores_the_later_backup_onto_the_first_machine(lab: Lab) -> None:
    row = lab.lost("data")
    recovered(row)
    back(lab.first)
    later = lab.save(Volume.objects.get(name="data"), hours_ago=1)
    lab.save(Volume.objects.get(node=lab.first), hours_ago=0)
    backdate_loss(lab.second)
    step(row)
    assert [restore.snapshot for restore in restores()] == [later.restic_id]
    recovered(row)
    assert runs_on(row) == [lab.first]
    assert (names_on(lab.first), names_on(lab.second)) == (["data", "data-lost"], ["data-lost"])


def test_losing_the_restore_target_moves_the_restore_to_a_third_machine(lab: Lab) -> None:
    row = lab.lost("data")
    finish(restores()[0])
    third = factories.make_node()
    backdate_loss(lab.second)
    step(row)
    assert (runs_on(row), names_on(lab.first), names_on(lab.second)) == ([], ["data"], [])
    recovered(row)
    assert runs_on(row) == [third]


@pytest.mark.parametrize("whole", [0, 1, 2])
def test_a_machine_that_returns_during_the_restore_goes_on_with_its_own_data(lab: Lab, whole: int) -> None:
    row = lab.lost("data", "logs")
    for restore in restores()[:whole]:
        finish(restore)
    back(lab.first)
    step(row)
    assert (row.status, runs_on(row), restores()) == (states.RUNNING, [lab.first], [])
    assert (names_on(lab.first), names_on(lab.second)) == (["data", "logs"], [])
    assert f"{lab.first.name} is back, and has the newest data" in timeline(row)


def test_nothing_is_restored_before_the_lease_of_the_machine_is_over(lab: Lab) -> None:
    lab.volume("data")
    row = lab.deploy(database("data"))
    Node.objects.filter(pk=lab.first.pk).update(lost_at=timezone.now())
    step(row)
    assert (runs_on(row), restores()) == ([lab.first], [])


@pytest.mark.parametrize("why", ["the volume logs has no backup", "this site has no backups set up"])
def test_service_lacking_a_backup_waits_for_its_machine_and_notifies_once(lab: Lab, why: str) -> None:
    lab.volume("data")
    logs = lab.volume("logs", saved=False)
    Snapshot.objects.filter(pk=lab.save(logs, hours_ago=9).pk).update(volume=None)  # of a deleted namesake
    if "site" in why:
        BackupRepository.objects.all().delete()
    row = lab.deploy(database("data", "logs"))
    backdate_loss(lab.first)
    step(row)
    step(row)
    assert (row.status, row.instances.count(), restores()) == (states.UPDATING, 1, [])
    assert timeline(row).count(f"the workload waits for {lab.first.name}, which has its volumes: {why}") == 1
    assert Notice.objects.filter(title__endswith="waits for its lost machine").count() == 1
    back(lab.first)
    step(row)
    assert runs_on(row) == [lab.first]


def test_owner_can_let_the_service_continue_without_its_data(lab: Lab) -> None:
    lab.volume("data", saved=False)
    row = lab.deploy(database("data"))
    backdate_loss(lab.first)
    step(row)
    tree = database("data", word="stay_down")
    tree["nodes"]["here"]["peer"] = lab.second.peer_id
    change_ensemble(row, tree)
    step(row)
    assert runs_on(row) == [lab.second]
    assert f"the volume data stays behind on {lab.first.name}" in timeline(row)


def damaged(restore: Transfer) -> None:
    abort_transfer(restore, TransferState.FAILED, PlainText("it is damaged"))


@pytest.mark.parametrize(("end", "why"), [(damaged, "it is damaged"), (cancel_transfer, "it was cancelled")])
def test_failed_restore_is_reported_and_retried_later(
    lab: Lab, end: Callable[[Transfer], None], why: str
) -> None:
    row = lab.lost("data", "logs")
    of_data, of_logs = restores()
    finish(of_data)
    end(of_logs)
    step(row)
    assert (runs_on(row), restores(), names_on(lab.second)) == ([], [], [])
    assert not row.instances.exclude(status__in=states.ALLOCATION_TERMINAL).exists()
    assert f"the restore of the volume logs has failed: {why}; the next try is at" in timeline(row)

    pause = timedelta(seconds=NUMBERS.recovery_again_s)
    Transfer.objects.update(changed_at=F("changed_at") - pause)
    Node.objects.update(lost_at=F("lost_at") - pause)
    Volume.objects.filter(delete_wanted=True).delete()
    step(row)
    recovered(row)
    assert runs_on(row) == [lab.second]


def test_a_restore_that_is_refused_counts_as_failed(lab: Lab) -> None:
    lab.volume("data")
    row = lab.deploy(database("data"))
    Snapshot.objects.update(owner=None)
    backdate_loss(lab.first)
    step(row)
    assert (runs_on(row), Transfer.objects.get().state) == ([], TransferState.FAILED)
    assert "no longer knows the owner of the volume data; the next try is at" in timeline(row)


def test_machine_with_a_same_named_volume_or_without_space_does_not_bid(lab: Lab) -> None:
    other = lab.volume("data", saved=False, node=lab.second)
    row = lab.lost("data")
    assert (runs_on(row), restores()) == ([], [])
    assert any("must not overwrite" in reason["message"] for reason in row.reasons)
    other.delete()
    Snapshot.objects.update(size_bytes=1 << 50)
    step(row)
    assert row.instances.count() == 1


def test_volume_excluded_from_backup_starts_empty_and_its_old_copy_is_kept(lab: Lab) -> None:
    lab.volume("data")
    lab.volume("cache", saved=False)
    row = lab.deploy(database("data", "cache", backup={"leave_out": ["/cache"]}))
    backdate_loss(lab.first)
    step(row)
    recovered(row)
    assert (runs_on(row), names_on(lab.first)) == ([lab.second], ["cache-lost", "data-lost"])
    assert f"the volume cache begins empty on {lab.second.name}" in timeline(row)


def test_unnamed_volume_is_restored_as_unnamed_and_the_old_one_gets_a_name(lab: Lab) -> None:
    declared = {"deployment_name": "shop", "allocation_name": "db", "destination": "/rows"}
    Volume.objects.filter(pk=lab.volume("shop_db_rows").pk).update(**declared)
    row = lab.deploy(database(), name="shop")
    Volume.objects.update(deployment_key=row.pk)
    backdate_loss(lab.first)
    step(row)
    recovered(row)
    assert Volume.objects.get(deployment_key=row.pk, **declared).node == lab.second
    assert Volume.objects.get(node=lab.first).deployment_name == ""


@pytest.mark.parametrize("stopped", [False, True])
def test_restore_waits_while_other_work_may_still_write_to_the_old_volume(lab: Lab, stopped: bool) -> None:
    lab.volume("data")
    other = lab.deploy(database("data", word="stay_down"), name="other")
    row = lab.deploy(database("data"))
    backdate_loss(lab.first)
    if stopped:
        request_deployment_stop(other, StopRequested("alice"))
    step(other)
    step(row)
    assert (runs_on(row), restores()) == ([], [])
    assert f"the deployment {other.pk[:8]} may still use them there" in timeline(row)


def test_other_deployments_follow_a_shared_volume_which_is_restored_once(lab: Lab) -> None:
    lab.volume("data")
    stopped = lab.deploy(database("data", word="stay_down"), name="stopped")
    request_deployment_stop(stopped, StopRequested("alice"))
    step(stopped)
    rows = [lab.deploy(database("data"), name=name) for name in ("a", "b")]
    backdate_loss(lab.first)
    for row in (*rows, *rows):
        step(row)
    (restore,) = restores()
    finish(restore)
    for row in (*rows, *rows):
        step(row)
    back(lab.first)
    lab.start(stopped)
    assert [runs_on(row) for row in (*rows, stopped)] == [[lab.second]] * 3


@pytest.mark.parametrize("launching", [False, True])
def test_a_stop_ends_the_restore_and_a_start_begins_it_again(lab: Lab, launching: bool) -> None:
    if launching:
        lab.volume("data")
        backdate_loss(lab.first)
    row = lab.deploy(database("data")) if launching else lab.lost("data")
    finish(restores()[0])
    request_deployment_stop(row, StopRequested("alice"))
    step(row)
    assert (row.status, names_on(lab.first), names_on(lab.second)) == (states.COMPLETED, ["data"], [])
    Volume.objects.filter(delete_wanted=True).delete()
    lab.start(row)
    assert runs_on(row) == []
    recovered(row)
    assert (row.status, runs_on(row)) == (states.RUNNING, [lab.second])


@pytest.mark.parametrize("asleep", [False, True])
def test_service_stopped_or_asleep_at_the_loss_starts_from_its_backup_without_timeout(
    lab: Lab, asleep: bool
) -> None:
    lab.volume("data")
    row = lab.deploy(database("data"))
    request_deployment_stop(row, StopRequested("alice"))
    if asleep:
        mark_asleep(row, timezone.now())
    step(row)
    backdate_loss(lab.first)
    step(row)
    assert restores() == []
    lab.start(row)
    Deployment.objects.update(deadline_at=timezone.now() - timedelta(hours=1))
    step(row)
    recovered(row)
    assert (row.status, runs_on(row)) == (states.RUNNING, [lab.second])


def test_update_that_adds_a_volume_waits_for_the_restore_beyond_its_deadline(lab: Lab) -> None:
    row = lab.lost("data")
    change_ensemble(row, database("data", "fresh"))
    step(row)
    Update.objects.update(changed_at=timezone.now() - timedelta(days=1))
    step(row)
    assert runs_on(row) == []
    recovered(row)
    assert (row.status, runs_on(row), row.allocations.get().version.number) == (
        states.RUNNING,
        [lab.second],
        2,
    )
    assert names_on(lab.first) == ["data-lost"]


def test_given_up_machine_is_not_treated_as_returned(lab: Lab) -> None:
    row = lab.lost("data")
    mark_node_offline(lab.first, timezone.now())
    Onboarding.objects.filter(node=lab.first).delete()
    recovered(row)
    assert runs_on(row) == [lab.second]


def give_up(lab: Lab) -> None:
    remove_node(
        lab.host, ensure_user_identity(create_user("root", admin=True)), Node=lab.first.name, Force=True
    )


def test_service_is_restored_elsewhere_when_its_machine_is_given_up(lab: Lab) -> None:
    lab.volume("data")
    row = lab.deploy(database("data"))
    mark_node_offline(lab.first, timezone.now())
    give_up(lab)
    step(row)
    assert runs_on(row) == []
    recovered(row)
    assert (row.status, runs_on(row)) == (states.RUNNING, [lab.second])


@pytest.mark.parametrize("confirmed", [True, False])
def test_a_stopped_service_starts_from_its_backup_after_its_machine_is_given_up(lab: Lab, confirmed) -> None:
    lab.volume("data")
    row = lab.deploy(database("data"))
    if not confirmed:
        backdate_loss(lab.first)
    request_deployment_stop(row, StopRequested("alice"), actor=lab.owner.did)
    step(row)
    assert row.outcome == ("stopped" if confirmed else "unconfirmed")
    backdate_loss(lab.first)
    give_up(lab)
    lab.start(row)
    recovered(row)
    assert (row.status, runs_on(row)) == (states.RUNNING, [lab.second])


def test_timeline_does_not_claim_that_a_given_up_machine_confirmed_the_stop(lab: Lab) -> None:
    lab.volume("data")
    row = lab.deploy(database("data"))
    backdate_loss(lab.first)
    request_deployment_stop(row, StopRequested("alice"), actor=lab.owner.did)
    step(row)
    give_up(lab)
    assert row.events.latest("pk").text == f"it counts as stopped, because {lab.first.name} was given up"


@pytest.mark.parametrize("word", ["stay_down", "redeploy"])
@pytest.mark.parametrize("volumes", [(), ("data",)])
def test_a_stopped_service_leaves_a_machine_that_was_given_up_unless_its_volume_is_there(
    lab: Lab, word, volumes
) -> None:
    for name in volumes:
        lab.volume(name)
    row = lab.deploy(database(*volumes, word=word))
    if runs_on(row) == [lab.second]:
        lab.first, lab.second = lab.second, lab.first
    request_deployment_stop(row, StopRequested("alice"), actor=lab.owner.did)
    step(row)
    backdate_loss(lab.first)
    give_up(lab)
    lab.start(row)
    assert runs_on(row) == ([] if volumes else [lab.second])
    assert (f"its volumes are on the machine {lab.first.name}" in row.reason) == bool(volumes)


def test_a_kept_container_waits_for_its_machine_that_is_offboarded_and_stopped(lab: Lab) -> None:
    tree = database(word="stay_down")
    tree["allocations"]["db"]["execution"]["keep_container"] = True
    row = lab.deploy(tree)
    [machine] = runs_on(row)
    request_deployment_stop(row, StopRequested("alice"), actor=lab.owner.did)
    step(row)
    Onboarding.objects.filter(node=machine).delete()
    mark_node_offline(machine, timezone.now())
    with pytest.raises(Refusal, match="not onboarded"):
        lab.start(row)
    assert row.instances.get().desired == states.Desired.STOP


def test_a_service_above_a_lowered_quota_gets_another_machine(lab: Lab) -> None:
    lab.volume("data")
    row = lab.deploy(database("data"))
    set_quota(lab.owner, {"cpu_centicores": 1})
    backdate_loss(lab.first)
    step(row)
    recovered(row)
    assert (row.status, runs_on(row)) == (states.RUNNING, [lab.second])


def test_machine_that_only_declines_bids_does_not_trigger_a_restore(lab: Lab) -> None:
    row = lab.lost("data")
    back(lab.first)
    Node.objects.filter(pk=lab.first.pk).update(draining_at=timezone.now())
    step(row)
    step(row)
    assert (runs_on(row), restores()) == ([], [])


@pytest.mark.parametrize("deleted", [False, True])
def test_old_volume_folder_is_renamed_when_the_machine_returns(
    lab: Lab, tmp_path: Path, deleted: bool
) -> None:
    volume = lab.volume("data")
    folder = get_volume_folder(tmp_path, volume.folder, "data")
    folder.mkdir(parents=True)
    (folder / "rows").write_text("the last ones")
    rename_volume_row(volume, "kept")
    sync_volume_rows(lab.first, scan_volume_folders(tmp_path), timezone.now())
    assert list(Volume.objects.values_list("name", "missing_at")) == [("kept", None)]
    if deleted:
        delete_volume(Volume.objects.get())
    for _ in range(2):
        rename_pending_volume_folders(lab.first, partial(set_volume_folder_aside, tmp_path))
    volume.refresh_from_db()
    assert [path.name for path in folder.parent.iterdir()] == [volume.name]
    assert (volume.name == "kept") != deleted and not volume.renamed_from
    assert (folder.with_name(volume.name) / "rows").read_text() == "the last ones"


def test_plan_warns_about_data_that_could_not_be_restored(lab: Lab) -> None:
    def warned(tree: dict[str, Any]) -> str:
        warnings = plan_placement(owner=lab.owner, node=lab.host, ensemble=tree).warnings
        assert all(warning.hint and warning.path == "nodes.here.failure_recovery" for warning in warnings)
        return "\n".join(warning.message for warning in warnings)

    volume = lab.volume("data")
    assert warned(database("data")) == ""
    assert "db writes to /srv, which is a path of its machine" in warned(database("data", "/srv"))
    set_backup_exclusion(volume, left_out=True)
    assert "data has no backup schedule, because its owner leaves it out" in warned(database("data"))
    Snapshot.objects.all().delete()
    assert "the volume data has no backup yet" in warned(database("data"))
    BackupRepository.objects.update(schedule="")
    assert "the volumes of the workload have no backup schedule" in warned(database("data"))
    BackupRepository.objects.all().delete()
    assert (
        warned(database("data"))
        == "the workload would wait for its lost machine: this site has no backups set up"
    )
    assert warned(database("data", word="redeploy")) == ""
    assert "this site has no backups set up" in timeline(lab.deploy(database("data")))


@ACROSS
def test_restoring_service_neither_asks_other_sites_nor_accepts_their_bids(
    here: LocalSite, there: FakeProvider
) -> None:
    alone = fake_provider.submit_deployment(here, spec={"failure_recovery": "restore"})
    assert alone.bid_requests.get().unanswered == {there.other.did: OWN_MACHINES}
    allocations = {name: factories.make_allocation("service") for name in ("one", "two")}
    nodes = {"n": {"allocations": ["one"], "failure_recovery": "restore"}, "m": {"allocations": ["two"]}}
    request = fake_provider.collect_bids(
        fake_provider.submit_deployment(here, allocations=allocations, nodes=nodes)
    )
    assert [bid.ensemble_node for bid in Bid.objects.filter(request=request).exclude(node__site="")] == ["m"]


@ACROSS
def test_service_with_volumes_on_a_lost_site_waits_and_says_why(here: LocalSite, there: FakeProvider) -> None:
    there.states = {"db": "running"}
    row = fake_provider.start_remote_deployment(here, there, **database("data", word="redeploy"))
    node = row.allocations.get().node
    assert Volume.objects.get(name="data").node == node
    change_ensemble(row, database("data"))
    fake_provider.offer_capacity(here)
    fake_provider.simulate_silence(2 * LOST_TIMEOUT_WHILE_STARTING)
    step(row)
    assert not Allocation.objects.filter(node=here.node).exists()
    assert "only if that is on a machine of this site" in timeline(row)


@ACROSS
def test_service_with_restore_recovery_cannot_move_to_another_site(
    here: LocalSite, there: FakeProvider
) -> None:
    fake_provider.collect_bids(
        fake_provider.submit_deployment(here)
    )  # the machine of the other site is known from its bid
    fake_provider.offer_capacity(here)
    row = fake_provider.submit_deployment(here, spec={"failure_recovery": "restore"})
    run_until_settled(row)
    with pytest.raises(Refusal, match="works only on the machines of this site"):
        plan_move(row, there.peer_id)
