"""`redundancy` keeps instances prepared on other machines, and one takes over once its primary is certainly lost."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from django.db.models import F
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.engine import desired_state
from deployments.engine.advance import deployment_advance
from deployments.engine.preview import preview_launch, preview_next_step
from deployments.engine.sweeps import list_advanceable_deployments
from deployments.entry.manifest import build_deployment_manifest
from deployments.lifecycle.nodes.services.loss import handle_node_heartbeat, list_unfenced_instances
from deployments.models import Allocation, Deployment
from deployments.operations.move.services import plan_move
from deployments.placement.plan.services import plan_placement
from deployments.placement.price.services import sum_hourly_price
from deployments.placement.quota.services import set_quota
from deployments.rules import states
from deployments.selectors import list_placement_warnings
from deployments.services.stop import request_deployment_stop
from deployments.submission.submitted_file import parse_submitted_file
from node.capability.rules.money import Rates
from node.machine.services.drain import mark_node_draining
from node.models import Node, Reservation, Volume
from tests.unit.deployments import world
from tests.unit.deployments.engine.test_instances import Three, lose
from tests.unit.deployments.engine.test_lost_machines import three, vanish
from tests.unit.deployments.updating import changed, played, service, tree, worked

__all__ = ["three"]
pytestmark = [pytest.mark.slow, pytest.mark.django_db]
DATA = [{"type": "local", "src": "rows", "mount_destination": "/rows"}]


def shop(version: int = 1, redundancy: int = 1, peer: str = "", **more: Any) -> dict[str, Any]:
    made = tree(db=service(**more), web=service(version, depends_on=["db"]))
    made["nodes"]["here"] |= {"redundancy": redundancy} | ({"peer": peer} if peer else {})
    return made


def running(host: Node, **asked: Any) -> Deployment:
    deployment = world.submit(host, world.make_owner(), shop(**asked))
    played(deployment)
    assert deployment.status == states.RUNNING
    return deployment


def spares(deployment: Deployment) -> list[Allocation]:
    return list(deployment.instances.filter(spare=True, status="pending").select_related("node", "version"))


def home(deployment: Deployment) -> Node:
    (key,) = set(deployment.allocations.values_list("node", flat=True))
    return Node.objects.get(pk=key)


def after_the_pause(deployment: Deployment) -> None:
    pause = timedelta(seconds=NUMBERS.replace_pause_s + 1)
    deployment.bid_requests.update(created_at=F("created_at") - pause)
    Deployment.objects.update(updated_at=F("updated_at") - pause)
    played(deployment)


def timeline(deployment: Deployment) -> list[str]:
    return list(deployment.events.values_list("text", flat=True))


def test_a_standby_is_prepared_on_another_machine_and_holds_its_room(three: Three) -> None:
    deployment = running(three[0])
    (other,) = set(three[1:]) - {home(deployment)}
    assert [(one.name, one.node, one.standing, one.execution_id) for one in spares(deployment)] == [
        ("db", other, "standby", ""),
        ("web", other, "standby", ""),
    ]
    assert {one.awaits for one in spares(deployment)} == {"prepared to take over if its primary is lost"}
    assert (Reservation.objects.filter(node=other).count(), deployment.reason) == (2, "")
    assert f"{other.name} bids for a standby of here" in timeline(deployment)


def test_the_manifest_names_standbys_as_the_original_does(three: Three) -> None:
    deployment = running(three[0])
    manifest = build_deployment_manifest(deployment)
    roles = {name: (one["redundancy_role"], one["standby_nodes"]) for name, one in manifest["nodes"].items()}
    assert roles == {"here": ("primary", ["here-standby-1"]), "here-standby-1": ("standby", [])}
    spare, primary = manifest["allocations"]["here-standby-1.db"], manifest["allocations"]["here.db"]
    assert (spare["status"], spare["is_standby"], spare["redundancy_group"]) == ("standby", True, "db")
    assert (primary["status"], primary["is_standby"], primary["redundancy_group"]) == ("running", False, "db")


@pytest.mark.parametrize("pinned", [False, True])
def test_it_takes_over_without_bids_once_the_primary_must_have_ended(three: Three, pinned: bool) -> None:
    deployment = running(three[0], peer=three[1].peer_id if pinned else "")
    first, waiting = home(deployment), spares(deployment)
    assert not list_unfenced_instances(first)
    vanish(first)
    played(deployment)
    assert (home(deployment), spares(deployment)) == (first, waiting)
    handle_node_heartbeat(first, timezone.now())
    lose(first)
    assert deployment_advance(deployment.pk) == states.UPDATING
    assert [(one, bool(one.execution_id)) for one in deployment.allocations] == [
        (waiting[0], True),
        (waiting[1], False),
    ]
    assert deployment.bid_requests.count() == 2
    played(deployment)
    assert f"{first.name} is lost: the standby on {waiting[0].node.name} takes over here" in timeline(
        deployment
    )
    assert (deployment.status, deployment.reason.partition(":")[0]) == (
        states.RUNNING,
        "here has 0 of 1 standby",
    )
    handle_node_heartbeat(first, timezone.now())
    after_the_pause(deployment)
    assert ({one.node for one in spares(deployment)}, deployment.reason, deployment.reasons) == (
        {first},
        "",
        [],
    )


def test_a_primary_that_is_lost_without_a_standby_does_not_wait_for_its_peer(three: Three) -> None:
    mark_node_draining(three[2], reason="a new disk", actor="", now=timezone.now())
    deployment = running(three[0], peer=three[1].peer_id)
    Node.objects.update(draining_at=None)
    lose(three[1])
    played(deployment)
    assert (deployment.status, home(deployment)) == (states.RUNNING, three[2])


def test_a_deployment_runs_without_a_place_for_a_standby_and_says_so_once(three: Three) -> None:
    deployment = running(three[0], redundancy=2)
    assert deployment.reason.startswith("here has 1 of 2 standbys: ")
    assert list_advanceable_deployments(three[0], timezone.now()) == [deployment.pk]
    assert preview_next_step(deployment, timezone.now()).waits_for == ["a place for a standby of here"]
    rounds = deployment.attempt
    played(deployment)
    assert deployment.attempt == rounds
    for _ in range(3):
        after_the_pause(deployment)
    assert (deployment.attempt, deployment.bid_requests.count()) == (rounds + 3, 3)
    assert timeline(deployment).count(deployment.reason) == 1
    handle_node_heartbeat(world.make_node(), timezone.now(), starting=True)
    after_the_pause(deployment)
    assert (len({one.node for one in spares(deployment)} - {home(deployment)}), deployment.reason) == (2, "")


def test_a_site_of_one_machine_says_what_a_standby_needs() -> None:
    deployment = running(world.make_node())
    assert deployment.reason == "here has 0 of 1 standby: no other machine bids"
    assert list_advanceable_deployments(deployment.orchestrator, timezone.now()) == [deployment.pk]


def test_a_machine_that_cannot_prepare_a_standby_is_left_out_and_harms_nothing(three: Three) -> None:
    deployment = world.submit(three[0], world.make_owner(), shop())
    while deployment_advance(deployment.pk) != states.RUNNING:
        worked(deployment)
    broken = spares(deployment)[0]
    world.ended(broken, "image_missing", None)
    played(deployment)
    after_the_pause(deployment)
    assert (deployment.status, spares(deployment)) == (states.RUNNING, [])
    assert "image missing" in deployment.reason
    assert not Reservation.objects.filter(node=broken.node).exists()
    after_the_pause(deployment)
    assert ({one.node for one in spares(deployment)}, deployment.reason) == ({broken.node}, "")


def test_standbys_follow_a_version_once_it_is_up(three: Three) -> None:
    deployment = running(three[0])
    before, db = spares(deployment), deployment.allocations.get(name="db")
    changed(deployment, shop(2))
    deployment_advance(deployment.pk)
    assert spares(deployment) == before
    played(deployment)
    assert [one.version.number for one in spares(deployment)] == [2, 2]
    assert (deployment.allocations.get(name="db"), Reservation.objects.count()) == (db, 4)


def test_a_version_that_fails_goes_back_to_its_machine_and_not_to_the_standby(three: Three) -> None:
    deployment = running(three[0], volumes=DATA)
    first, before = home(deployment), spares(deployment)
    new = shop(volumes=DATA)
    new["allocations"] = tree(db=service(2, volumes=DATA), web=service(2, depends_on=["db"]))["allocations"]
    changed(deployment, new)
    while not (begun := deployment.allocations.filter(version__number=2).exclude(execution_id="")):
        worked(deployment)
        deployment_advance(deployment.pk)
    world.ended(begun[0], "exit_code", 1)
    played(deployment)
    assert (deployment.version.number, home(deployment), spares(deployment)) == (1, first, before)


def test_another_number_of_standbys_replaces_nothing_that_runs(three: Three) -> None:
    handle_node_heartbeat(world.make_node(), timezone.now(), starting=True)
    deployment = running(three[0])
    serving = list(deployment.allocations)
    for number in (2, 1):
        changed(deployment, shop(redundancy=number))
        played(deployment)
        assert (list(deployment.allocations), len(spares(deployment))) == (serving, 2 * number)


def test_standbys_go_with_a_stop_and_come_with_a_start(three: Three) -> None:
    deployment = running(three[0])
    request_deployment_stop(deployment, "shutdown")
    played(deployment)
    assert (deployment.status, Reservation.objects.count()) == (states.COMPLETED, 0)
    desired_state.start_ended_deployment(deployment.pk, actor="", name="alice", now=timezone.now())
    played(deployment)
    assert (deployment.status, len(spares(deployment))) == (states.RUNNING, 2)


def test_a_program_that_fails_is_no_case_for_its_standby(three: Three) -> None:
    deployment = running(three[0])
    for one in deployment.allocations:
        world.ended(one, "exit_code", 1)
    played(deployment)
    assert (deployment.status, Reservation.objects.count()) == (states.FAILED, 0)


def test_a_standby_leaves_a_machine_that_is_drained(three: Three) -> None:
    deployment = running(three[0])
    drained, further = spares(deployment)[0].node, world.make_node()
    handle_node_heartbeat(further, timezone.now(), starting=True)
    mark_node_draining(drained, reason="a new disk", actor="", now=timezone.now())
    assert list_advanceable_deployments(three[0], timezone.now()) == [deployment.pk]
    played(deployment)
    after_the_pause(deployment)
    assert {one.node for one in spares(deployment)} == {further}


def test_everybody_is_told_which_data_a_standby_will_not_have(three: Three) -> None:
    (warning,) = parse_submitted_file(shop(volumes=DATA)).parsed.all_warnings
    assert warning.message.startswith("a standby of here will not have what was written to /rows of db: ")
    deployment = world.submit(three[0], world.make_owner(), shop(volumes=DATA))
    Volume.objects.create(node=three[1], owner=deployment.owner, folder="alice", name="rows")
    played(deployment)
    assert (home(deployment), {one.node for one in spares(deployment)}) == (three[1], {three[2]})
    assert warning.message in timeline(deployment)
    assert [one.message for one in list_placement_warnings(deployment)] == [warning.message]
    lose(three[1])
    played(deployment)
    left = (
        f"the volume rows stays behind on {three[1].name}; on {three[2].name}, here begins with an empty one"
    )
    assert left in timeline(deployment)


def test_a_standby_that_has_not_begun_is_not_moved_away_from_the_data(three: Three) -> None:
    deployment = world.submit(three[0], world.make_owner(), shop(volumes=DATA))
    Volume.objects.create(node=three[1], owner=deployment.owner, folder="alice", name="rows")
    played(deployment)
    lose(three[1])
    deployment_advance(deployment.pk)
    deployment.refresh_from_db()
    with pytest.raises(Refusal, match=f"about to start on {three[2].name}: the volume rows stays behind"):
        plan_move(deployment, "")


def test_the_quota_counts_standbys(three: Three) -> None:
    owner = world.make_owner()
    set_quota(owner, {"cpu_centicores": 75})
    with pytest.raises(Refusal, match="cores"):
        world.submit(three[0], owner, shop())


def test_plan_and_price_count_the_standbys_that_have_a_place(three: Three) -> None:
    Node.objects.update(price=Rates.parse({"currency": "EUR", "core": "2"}).document())
    made = plan_placement(owner=world.make_owner(), node=three[0], ensemble=shop(redundancy=2))
    assert made.placeable
    assert [one.message for one in made.warnings] == [
        "here would have 1 of 2 standbys, as no further machine bids"
    ]
    reasons = [one.reason for one in preview_launch(made.trial, timezone.now())]
    assert sum(one.endswith("bids for a standby of here") for one in reasons) == 1
    deployment = running(three[0], redundancy=2)
    assert sum_hourly_price(deployment).words == made.price.words == "2 EUR an hour"
    lose(home(deployment))
    played(deployment)
    assert sum_hourly_price(deployment).words == "1 EUR an hour"
