"""Moves on rows, with played workers. `tests/integration` has real sites copy real volumes."""

from datetime import timedelta
from typing import Any

import pytest
from django.db import transaction
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText
from deployments.engine.advance import deployment_advance, lock_deployment
from deployments.engine.desired_state import request_allocation_start, request_allocation_stop
from deployments.engine.facts import RoundFailed
from deployments.engine.observe import load_deployment_facts
from deployments.engine.plan import RollBack
from deployments.engine.rules.updates import abort_failing_update
from deployments.engine.update.changes import cancel_update
from deployments.machines.notice import sync_eviction_notices
from deployments.models import Deployment, Transfer, VolumeBackup
from deployments.moves.services import move_deployment, plan_move
from deployments.rules.states import TransferState
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from deployments.transfers.services import abort_transfer, set_transfer_state, start_transfer
from deployments.updates.services import build_version_change
from deployments.volumes.removal import list_leftover_volumes
from node.backups.models import Snapshot
from node.machines.services.drain import clear_node_draining, mark_node_draining
from node.models import Node, Reservation, Volume
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.updates import (
    change_ensemble,
    make_service,
    make_service_ensemble,
    run_until_settled,
    run_worker_step,
)

pytestmark = pytest.mark.ci

DATA = {"volume": [{"type": "local", "src": "data", "mount_destination": "/data"}]}


@pytest.fixture
def here(monkeypatch: pytest.MonkeyPatch, db: None) -> Node:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    return factories.make_node()


def running(node: Node, given: dict[str, Any]) -> Deployment:
    row = factories.submit_ensemble(node, factories.make_owner(), given)
    run_until_settled(row)
    if any("volume" in one for one in given["allocations"].values()):
        Volume.objects.create(node=node, owner=row.owner, folder="f", name="data", mounted_at=timezone.now())
    return row


def shop(node: Node) -> Deployment:
    return running(node, make_service_ensemble(db=make_service(**DATA), web=make_service(depends_on=["db"])))


def another() -> Node:
    node = factories.make_node()
    Node.objects.filter(pk=node.pk).update(name="there")
    return Node.objects.get(pk=node.pk)


def move(row: Deployment, to: str = "there") -> None:
    move_deployment(row, row.owner, to, (), now=timezone.now(), deadline_s=None)
    run_until_settled(row)


def cancel(row: Deployment) -> None:
    with transaction.atomic():
        cancel_update(lock_deployment(row.pk), actor="", name="alice", now=timezone.now())


def places(row: Deployment) -> dict[str, Node]:
    return {one.name: one.node for one in row.instances.filter(status="running")}


def volumes() -> set[Node]:
    return {one.node for one in Volume.objects.filter(delete_wanted=False)}


def caught_up(row: Deployment) -> Transfer:
    transfer = Transfer.objects.get(state=TransferState.COPYING)
    assert set_transfer_state(transfer, TransferState.CAUGHT_UP)
    run_until_settled(row)
    return transfer


def copied() -> None:
    transfer = Transfer.objects.get(state=TransferState.FINISHING)
    copy, _ = Volume.objects.update_or_create(
        node=transfer.target,
        owner=transfer.owner,
        folder="f",
        name="data",
        defaults={"mounted_at": timezone.now()},
    )
    Transfer.objects.filter(pk=transfer.pk).update(copy=copy)
    assert set_transfer_state(transfer, TransferState.DONE)


def state(row: Deployment) -> tuple[str, str]:
    row.refresh_from_db()
    return row.status, row.updates.last().state


def test_move_deletes_the_source_volume_only_after_the_target_has_started(here: Node) -> None:
    row, there = shop(here), another()
    move(row)
    assert places(row) == {"db": here, "web": here}
    caught_up(row)
    assert places(row) == {} and Transfer.objects.get().state == TransferState.FINISHING
    copied()
    deployment_advance(row.pk)
    run_worker_step(row)
    deployment_advance(row.pk)
    assert places(row) == {"db": there} and volumes() == {here, there}
    run_until_settled(row)
    assert places(row) == {"db": there, "web": there} and volumes() == {there}
    assert state(row) == ("Running", "done") and row.versions.count() == 1
    assert {one.node for one in Reservation.objects.all()} == {there}


def test_service_without_volumes_moves_without_downtime(here: Node) -> None:
    row, there = running(here, make_service_ensemble(web=make_service())), another()
    move_deployment(row, row.owner, "", (), now=timezone.now(), deadline_s=None)
    deployment_advance(row.pk)
    while run_worker_step(row):
        deployment_advance(row.pk)
        assert row.allocations.get().status == "running"
    assert places(row) == {"web": there}


@pytest.mark.parametrize("stopped", [False, True])
def test_a_failed_copy_leaves_the_deployment_where_it_was(here: Node, stopped: bool) -> None:
    row, _ = shop(here), another()
    move(row)
    if stopped:
        caught_up(row)
    abort_transfer(Transfer.objects.get(), TransferState.FAILED, PlainText("the disk is full"))
    run_until_settled(row)
    assert places(row) == {"db": here, "web": here} and volumes() == {here}
    assert state(row) == ("Running", "undone") and "the disk is full" in row.updates.get().reason


def test_a_move_that_copies_waits_for_a_silent_target_until_its_deadline(here: Node) -> None:
    row, _ = shop(here), another()
    move_deployment(row, row.owner, "there", (), now=timezone.now(), deadline_s=1200)
    run_until_settled(row)
    row.refresh_from_db()
    silence = RoundFailed(("here",), ({"check": "answer", "message": "there did not answer"},))

    def given_up(after_s: float) -> bool:
        now = timezone.now() + timedelta(seconds=after_s)
        return any(
            isinstance(action, RollBack)
            for action in abort_failing_update(load_deployment_facts(row, now, silence), now)
        )

    assert (given_up(2 * NUMBERS.update_silence_s), given_up(1201)) == (False, True)


def test_move_is_undone_if_its_work_failed_meanwhile(here: Node) -> None:
    row, _ = running(here, make_service_ensemble(db=make_service(**DATA))), another()
    move(row)
    factories.report_ended(row.allocations.get(), "exit_code", 1)
    run_until_settled(row)
    assert state(row) == ("Failed", "undone") and volumes() == {here}
    assert row.updates.get().reason.startswith("nothing is left to move: db failed")


def test_failed_move_copies_data_written_at_the_target_back(here: Node) -> None:
    row, there = shop(here), another()
    move(row)
    caught_up(row)
    copied()
    deployment_advance(row.pk)
    run_worker_step(row)
    deployment_advance(row.pk)
    factories.report_ended(row.allocations.get(name="web"), "exit_code", 1)
    run_until_settled(row)
    back = caught_up(row)
    assert (back.source.node, back.target, back.replace) == (there, here, True) and places(row) == {}
    copied()
    run_until_settled(row)
    assert places(row) == {"db": here, "web": here} and volumes() == {here}
    assert state(row) == ("Running", "undone")


def test_a_move_whose_first_target_passes_the_data_on_leaves_only_the_last_copy(here: Node) -> None:
    row, there = shop(here), another()
    move(row, to="")
    caught_up(row)
    copied()
    deployment_advance(row.pk)
    run_worker_step(row)
    # The rows are those after a loss of the target, and its return: the work and a copy are on a third machine.
    last = factories.make_node()
    onward = start_transfer(Volume.objects.get(node=there), last, update=row.updates.get())
    Transfer.objects.filter(pk=onward.pk).update(state=TransferState.FINISHING)
    copied()
    row.instances.filter(node=there).update(node=last)
    run_until_settled(row)
    assert state(row) == ("Running", "done")
    assert volumes() == {last}


def test_cancelled_move_leaves_running_instances_untouched(here: Node) -> None:
    row, _ = shop(here), another()
    before = set(row.allocations.values_list("pk", "attempt"))
    move(row)
    with pytest.raises(Refusal, match="is being moved"):
        change_ensemble(row, make_service_ensemble(db=make_service(2, **DATA)))
    cancel(row)
    run_until_settled(row)
    assert set(row.allocations.values_list("pk", "attempt")) == before
    assert Transfer.objects.get().state == TransferState.CANCELLED and state(row) == ("Running", "cancelled")


def test_stopping_a_move_after_the_target_has_run_keeps_the_target_copy(here: Node) -> None:
    row, there = shop(here), another()
    move(row)
    caught_up(row)
    copied()
    deployment_advance(row.pk)
    run_worker_step(row)
    request_deployment_stop(row, StopRequested("alice"))
    run_until_settled(row)
    assert volumes() == {here, there}
    assert Volume.objects.order_by("-mounted_at").exclude(mounted_at=None)[0].node == there


@pytest.mark.parametrize("lost", [False, True])
def test_unused_target_copy_is_kept_only_if_its_source_is_unreachable(here: Node, lost: bool) -> None:
    row, there = shop(here), another()
    move(row)
    caught_up(row)
    copied()
    if lost:
        Node.objects.filter(pk=here.pk).update(lost_at=timezone.now())
    cancel(row)
    run_until_settled(row)
    run_until_settled(row)
    assert row.updates.get().state == "cancelled"
    assert volumes() == ({here, there} if lost else {here})


def test_move_notes_that_volumes_of_an_idle_ensemble_node_stay_behind(here: Node) -> None:
    given = make_service_ensemble(db=make_service(**DATA), web=make_service())
    given["nodes"] = {"back": {"allocations": ["db"]}, "front": {"allocations": ["web"]}}
    row, _ = running(here, given), another()
    request_allocation_stop(row.allocations.get(name="db"), actor="", name="alice")
    run_until_settled(row)
    (note,) = plan_move(row, "there").notes
    assert note.startswith(f"nothing of back runs, so its volumes stay on {here.name}")
    assert plan_move(row, "there", ["front"]).notes == []


def test_a_stopped_service_follows_its_volume_when_it_is_started(here: Node) -> None:
    row, there = running(here, make_service_ensemble(db=make_service(**DATA), web=make_service())), another()
    request_allocation_stop(row.allocations.get(name="db"), actor="", name="alice")
    run_until_settled(row)
    move(row)
    caught_up(row)
    copied()
    run_until_settled(row)
    assert places(row) == {"web": there} and volumes() == {there}
    request_allocation_start(row.allocations.get(name="db"), actor="", name="alice")
    run_until_settled(row)
    assert places(row) == {"db": there, "web": there}


def test_changing_the_peer_in_a_version_moves_the_volumes_too(here: Node) -> None:
    row, there = shop(here), another()
    given = make_service_ensemble(db=make_service(**DATA), web=make_service(depends_on=["db"]))
    given["nodes"]["here"]["peer"] = there.peer_id
    change_ensemble(row, given)
    run_until_settled(row)
    caught_up(row)
    copied()
    run_until_settled(row)
    assert places(row) == {"db": there, "web": there} and volumes() == {there}
    move(row, here.peer_id)
    assert row.version.number == 3 and here.peer_id in row.source and there.peer_id not in row.source


def test_volume_that_blocked_a_move_is_not_deleted_with_the_deployment(here: Node) -> None:
    row, there = shop(here), another()
    Volume.objects.create(node=there, owner=row.owner, folder="f", name="data")
    given = make_service_ensemble(db=make_service(**DATA), web=make_service(depends_on=["db"]))
    given["nodes"]["here"]["peer"] = there.peer_id
    change_ensemble(row, given)
    run_until_settled(row)
    assert places(row) == {"db": here, "web": here}
    assert [one.volume.node for one in list_leftover_volumes(row, [row.pk], row.owner)] == [here]


def test_changing_peer_and_node_name_together_is_refused_until_volumes_are_moved(
    here: Node,
) -> None:
    row, there = shop(here), another()
    given = make_service_ensemble(db=make_service(**DATA), web=make_service(depends_on=["db"]))
    given["nodes"] = {"renamed": given["nodes"]["here"] | {"peer": there.peer_id}}
    ensemble, text = factories.parse_or_refuse(given)
    with pytest.raises(Refusal) as refused:
        build_version_change(row, row.owner, ensemble, source=text)
    assert refused.value.code == "volumes_left_behind"
    Volume.objects.create(node=there, owner=row.owner, name="data")
    assert build_version_change(row, row.owner, ensemble, source=text).difference


def test_a_volume_that_another_deployment_mounts_does_not_move(here: Node) -> None:
    row = shop(here)
    run_until_settled(
        factories.submit_ensemble(here, row.owner, make_service_ensemble(backup=make_service(**DATA)))
    )
    another()
    with pytest.raises(Refusal, match="mounts the volume data, too"):
        move(row)


def test_a_move_may_follow_an_update_whose_old_instances_have_yet_to_end(here: Node) -> None:
    row, there = running(here, make_service_ensemble(web=make_service())), another()
    change_ensemble(row, make_service_ensemble(web=make_service(2)))
    while deployment_advance(row.pk) and row.updates.get().state != "done":
        run_worker_step(row)
    row.refresh_from_db()
    assert (row.status, row.reason) == ("Updating", "waiting for the end of the former web")
    move(row)
    assert places(row) == {"web": there}


def test_move_to_an_unknown_machine_is_refused_and_lists_known_ones(here: Node) -> None:
    row, _ = shop(here), another()
    with pytest.raises(Refusal) as refused:
        move(row, "their")
    assert "there" in refused.value.hint


def test_a_drain_moves_services_and_lets_tasks_finish(here: Node) -> None:
    row = shop(here)
    task = factories.submit_ensemble(
        here, row.owner, factories.make_ensemble({"job": factories.make_allocation("task")})
    )
    run_until_settled(task)
    there, now = another(), timezone.now()
    mark_node_draining(here, reason="", actor="", now=now, move=True)
    assert sync_eviction_notices(Node.objects.get(pk=here.pk), now) == {row.pk}
    run_until_settled(row)
    caught_up(row)
    copied()
    run_until_settled(row)
    assert places(row) == {"db": there, "web": there} and places(task) == {"job": here}


def test_work_that_cannot_move_runs_until_its_eviction_notice_ends(here: Node) -> None:
    row, now = shop(here), timezone.now()
    mark_node_draining(here, reason="", actor="", now=now, move=True, until=now + timedelta(minutes=5))
    sync_eviction_notices(Node.objects.get(pk=here.pk), now)
    run_until_settled(row)
    run_until_settled(row)
    assert places(row) == {"db": here, "web": here} and state(row) == ("Running", "undone")
    Node.objects.filter(pk=here.pk).update(drain_deadline=now)
    run_until_settled(row)
    assert places(row) == {} and volumes() == {here}
    clear_node_draining(here, actor="")
    Deployment.objects.filter(pk=row.pk).update(updated_at=timezone.now() + timedelta(seconds=1))
    run_until_settled(row)
    assert places(row) == {"db": here, "web": here}


def test_eviction_notice_is_withdrawn_when_the_drain_is_cancelled(here: Node) -> None:
    row, now = shop(here), timezone.now()
    mark_node_draining(here, reason="", actor="", now=now, move=True)
    sync_eviction_notices(Node.objects.get(pk=here.pk), now)
    clear_node_draining(here, actor="")
    sync_eviction_notices(Node.objects.get(pk=here.pk), now)
    another()
    run_until_settled(row)
    assert not row.updates.exists()


def test_backups_and_backup_opt_out_follow_a_moved_volume(here: Node) -> None:
    row, there, source = shop(here), another(), Volume.objects.get()
    Snapshot.objects.create(restic_id="0", volume=source, node=here, owner=row.owner, folder="f", name="data")
    VolumeBackup.objects.create(volume=source, left_out=True)
    move(row)
    caught_up(row)
    copied()
    run_until_settled(row)
    moved, snapshot = Volume.objects.get(node=there), Snapshot.objects.get()
    assert (snapshot.volume, snapshot.node, moved.backup.left_out) == (moved, there, True)
