"""`redundancy` keeps instances prepared on other machines, and one takes over once its primary is certainly lost."""

from datetime import timedelta
from typing import Any

import pytest
from django.db.models import F
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.costs.services.prices import sum_hourly_price
from deployments.engine import desired_state
from deployments.engine.advance import deployment_advance, list_advanceable_deployments
from deployments.machines.loss import handle_node_heartbeat, list_unfenced_instances
from deployments.manifest import build_deployment_manifest
from deployments.models import Allocation, Deployment
from deployments.moves.services import plan_move
from deployments.plans.plan import plan_placement
from deployments.plans.preview import preview_launch, preview_next_step
from deployments.quotas.services import set_quota
from deployments.rules import states
from deployments.selectors import list_placement_warnings
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from deployments.submission.submitted_file import parse_submitted_file
from node.machines.services.drain import mark_node_draining
from node.models import Node, Reservation, Volume
from node.profile.rules.money import Rates
from tests.support.deployments import factories
from tests.support.deployments.lost_nodes import Three, lose_for_good, mark_lost
from tests.support.deployments.updates import (
    change_ensemble,
    make_service,
    make_service_ensemble,
    run_until_settled,
    run_worker_step,
)

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
DATA = [{"type": "local", "src": "rows", "mount_destination": "/rows"}]


def shop(version: int = 1, redundancy: int = 1, peer: str = "", **more: Any) -> dict[str, Any]:
    ensemble = make_service_ensemble(db=make_service(**more), web=make_service(version, depends_on=["db"]))
    ensemble["nodes"]["here"] |= {"redundancy": redundancy} | ({"peer": peer} if peer else {})
    return ensemble


def start_shop(host: Node, **options: Any) -> Deployment:
    deployment = factories.submit_ensemble(host, factories.make_owner(), shop(**options))
    run_until_settled(deployment)
    assert deployment.status == states.RUNNING
    return deployment


def list_spares(deployment: Deployment) -> list[Allocation]:
    return list(deployment.instances.filter(spare=True, status="pending").select_related("node", "version"))


def get_primary_node(deployment: Deployment) -> Node:
    (key,) = set(deployment.allocations.values_list("node", flat=True))
    return Node.objects.get(pk=key)


def skip_round_pause(deployment: Deployment) -> None:
    pause = timedelta(seconds=NUMBERS.replace_pause_s + 1)
    deployment.bid_requests.update(created_at=F("created_at") - pause)
    Deployment.objects.update(updated_at=F("updated_at") - pause)
    run_until_settled(deployment)


def timeline(deployment: Deployment) -> list[str]:
    return list(deployment.events.values_list("text", flat=True))


def test_standby_is_prepared_on_another_machine_and_reserves_capacity(three: Three) -> None:
    deployment = start_shop(three[0])
    (other,) = set(three[1:]) - {get_primary_node(deployment)}
    assert [
        (instance.name, instance.node, instance.standing, instance.execution_id)
        for instance in list_spares(deployment)
    ] == [
        ("db", other, "standby", ""),
        ("web", other, "standby", ""),
    ]
    assert {instance.awaits for instance in list_spares(deployment)} == {
        "prepared to take over if its primary is lost"
    }
    assert (Reservation.objects.filter(node=other).count(), deployment.reason) == (2, "")
    assert f"{other.name} has capacity for a standby of the workload" in timeline(deployment)


def test_manifest_names_standbys_as_the_original_dms_does(three: Three) -> None:
    deployment = start_shop(three[0])
    manifest = build_deployment_manifest(deployment)
    roles = {
        name: (node["redundancy_role"], node["standby_nodes"]) for name, node in manifest["nodes"].items()
    }
    assert roles == {"here": ("primary", ["here-standby-1"]), "here-standby-1": ("standby", [])}
    spare, primary = manifest["allocations"]["here-standby-1.db"], manifest["allocations"]["here.db"]
    assert (spare["status"], spare["is_standby"], spare["redundancy_group"]) == ("standby", True, "db")
    assert (primary["status"], primary["is_standby"], primary["redundancy_group"]) == ("running", False, "db")


@pytest.mark.parametrize("pinned", [False, True])
def test_standby_takes_over_without_bids_after_the_lease_of_the_primary_expires(
    three: Three, pinned: bool
) -> None:
    deployment = start_shop(three[0], peer=three[1].peer_id if pinned else "")
    first, waiting = get_primary_node(deployment), list_spares(deployment)
    assert not list_unfenced_instances(first)
    mark_lost(first)
    run_until_settled(deployment)
    assert (get_primary_node(deployment), list_spares(deployment)) == (first, waiting)
    handle_node_heartbeat(first, timezone.now())
    lose_for_good(first)
    assert deployment_advance(deployment.pk) == states.UPDATING
    assert [(instance, bool(instance.execution_id)) for instance in deployment.allocations] == [
        (waiting[0], True),
        (waiting[1], False),
    ]
    assert deployment.bid_requests.count() == 2
    run_until_settled(deployment)
    assert f"{first.name} is lost: the standby on {waiting[0].node.name} takes over the workload" in timeline(
        deployment
    )
    assert (deployment.status, deployment.reason.partition(":")[0]) == (
        states.RUNNING,
        "the workload has 0 of 1 standby",
    )
    handle_node_heartbeat(first, timezone.now())
    skip_round_pause(deployment)
    assert (
        {instance.node for instance in list_spares(deployment)},
        deployment.reason,
        deployment.reasons,
    ) == (
        {first},
        "",
        [],
    )


def test_primary_lost_without_a_standby_is_redeployed_on_another_machine(three: Three) -> None:
    mark_node_draining(three[2], reason="a new disk", actor="", now=timezone.now())
    deployment = start_shop(three[0], peer=three[1].peer_id)
    Node.objects.update(draining_at=None)
    lose_for_good(three[1])
    run_until_settled(deployment)
    assert (deployment.status, get_primary_node(deployment)) == (states.RUNNING, three[2])


def test_deployment_runs_with_a_missing_standby_and_reports_it_once(three: Three) -> None:
    deployment = start_shop(three[0], redundancy=2)
    assert deployment.reason.startswith("the workload has 1 of 2 standbys: ")
    assert list_advanceable_deployments(three[0], timezone.now()) == [deployment.pk]
    assert preview_next_step(deployment, timezone.now()).waits_for == [
        "a place for a standby of the workload"
    ]
    rounds = deployment.attempt
    run_until_settled(deployment)
    assert deployment.attempt == rounds
    for _ in range(3):
        skip_round_pause(deployment)
    assert (deployment.attempt, deployment.bid_requests.count()) == (rounds + 3, 3)
    assert timeline(deployment).count(deployment.reason) == 1
    handle_node_heartbeat(factories.make_node(), timezone.now(), starting=True)
    skip_round_pause(deployment)
    assert (
        len({instance.node for instance in list_spares(deployment)} - {get_primary_node(deployment)}),
        deployment.reason,
    ) == (2, "")


def test_single_machine_site_reports_why_it_has_no_standby() -> None:
    deployment = start_shop(factories.make_node())
    assert deployment.reason == "the workload has 0 of 1 standby: no other machine bids"
    assert list_advanceable_deployments(deployment.orchestrator, timezone.now()) == [deployment.pk]


def test_machine_that_fails_to_prepare_a_standby_is_skipped_for_one_round(three: Three) -> None:
    deployment = factories.submit_ensemble(three[0], factories.make_owner(), shop())
    while deployment_advance(deployment.pk) != states.RUNNING:
        run_worker_step(deployment)
    broken = list_spares(deployment)[0]
    factories.report_ended(broken, "image_missing", None)
    run_until_settled(deployment)
    skip_round_pause(deployment)
    assert (deployment.status, list_spares(deployment)) == (states.RUNNING, [])
    assert "image missing" in deployment.reason
    assert not Reservation.objects.filter(node=broken.node).exists()
    skip_round_pause(deployment)
    assert ({instance.node for instance in list_spares(deployment)}, deployment.reason) == ({broken.node}, "")


def test_standbys_are_updated_after_the_new_version_is_up(three: Three) -> None:
    deployment = start_shop(three[0])
    before, db = list_spares(deployment), deployment.allocations.get(name="db")
    change_ensemble(deployment, shop(2))
    deployment_advance(deployment.pk)
    assert list_spares(deployment) == before
    run_until_settled(deployment)
    assert [instance.version.number for instance in list_spares(deployment)] == [2, 2]
    assert (deployment.allocations.get(name="db"), Reservation.objects.count()) == (db, 4)


def test_failed_update_rolls_back_without_using_the_standby(three: Three) -> None:
    deployment = start_shop(three[0], volumes=DATA)
    first, before = get_primary_node(deployment), list_spares(deployment)
    new = shop(volumes=DATA)
    new["allocations"] = make_service_ensemble(
        db=make_service(2, volumes=DATA), web=make_service(2, depends_on=["db"])
    )["allocations"]
    change_ensemble(deployment, new)
    while not (begun := deployment.allocations.filter(version__number=2).exclude(execution_id="")):
        run_worker_step(deployment)
        deployment_advance(deployment.pk)
    factories.report_ended(begun[0], "exit_code", 1)
    run_until_settled(deployment)
    assert (deployment.version.number, get_primary_node(deployment), list_spares(deployment)) == (
        1,
        first,
        before,
    )


def test_changing_redundancy_replaces_no_running_instance(three: Three) -> None:
    handle_node_heartbeat(factories.make_node(), timezone.now(), starting=True)
    deployment = start_shop(three[0])
    serving = list(deployment.allocations)
    for number in (2, 1):
        change_ensemble(deployment, shop(redundancy=number))
        run_until_settled(deployment)
        assert (list(deployment.allocations), len(list_spares(deployment))) == (serving, 2 * number)


def test_stop_releases_standbys_and_start_recreates_them(three: Three) -> None:
    deployment = start_shop(three[0])
    request_deployment_stop(deployment, StopRequested("alice"))
    run_until_settled(deployment)
    assert (deployment.status, Reservation.objects.count()) == (states.COMPLETED, 0)
    desired_state.start_ended_deployment(deployment.pk, actor="", name="alice", now=timezone.now())
    run_until_settled(deployment)
    assert (deployment.status, len(list_spares(deployment))) == (states.RUNNING, 2)


def test_workload_failure_does_not_activate_the_standby(three: Three) -> None:
    deployment = start_shop(three[0])
    for instance in deployment.allocations:
        factories.report_ended(instance, "exit_code", 1)
    run_until_settled(deployment)
    assert (deployment.status, Reservation.objects.count()) == (states.FAILED, 0)


def test_a_standby_leaves_a_machine_that_is_drained(three: Three) -> None:
    deployment = start_shop(three[0])
    drained, further = list_spares(deployment)[0].node, factories.make_node()
    handle_node_heartbeat(further, timezone.now(), starting=True)
    mark_node_draining(drained, reason="a new disk", actor="", now=timezone.now())
    assert list_advanceable_deployments(three[0], timezone.now()) == [deployment.pk]
    run_until_settled(deployment)
    skip_round_pause(deployment)
    assert {instance.node for instance in list_spares(deployment)} == {further}


def test_warnings_name_the_volumes_that_a_standby_lacks(three: Three) -> None:
    (warning,) = parse_submitted_file(shop(volumes=DATA)).parsed.all_warnings
    assert warning.message.startswith(
        "a standby of the workload will not have what was written to /rows of db: "
    )
    deployment = factories.submit_ensemble(three[0], factories.make_owner(), shop(volumes=DATA))
    Volume.objects.create(node=three[1], owner=deployment.owner, folder="alice", name="rows")
    run_until_settled(deployment)
    assert (get_primary_node(deployment), {instance.node for instance in list_spares(deployment)}) == (
        three[1],
        {three[2]},
    )
    assert warning.message in timeline(deployment)
    assert [warning.message for warning in list_placement_warnings(deployment)] == [warning.message]
    lose_for_good(three[1])
    run_until_settled(deployment)
    left = f"the volume rows stays behind on {three[1].name}; on {three[2].name}, the workload begins with an empty one"
    assert left in timeline(deployment)


def test_move_is_refused_while_an_activated_standby_has_not_started(three: Three) -> None:
    deployment = factories.submit_ensemble(three[0], factories.make_owner(), shop(volumes=DATA))
    Volume.objects.create(node=three[1], owner=deployment.owner, folder="alice", name="rows")
    run_until_settled(deployment)
    lose_for_good(three[1])
    deployment_advance(deployment.pk)
    deployment.refresh_from_db()
    with pytest.raises(Refusal, match=f"about to start on {three[2].name}: the volume rows stays behind"):
        plan_move(deployment, "")


def test_the_quota_counts_standbys(three: Three) -> None:
    owner = factories.make_owner()
    set_quota(owner, {"cpu_centicores": 75})
    with pytest.raises(Refusal, match="cores"):
        factories.submit_ensemble(three[0], owner, shop())


def test_plan_and_price_count_only_placed_standbys(three: Three) -> None:
    Node.objects.update(price=Rates.parse({"currency": "EUR", "core": "2"}).document())
    plan = plan_placement(owner=factories.make_owner(), node=three[0], ensemble=shop(redundancy=2))
    assert plan.placeable
    assert [warning.message for warning in plan.warnings] == [
        "the workload would have 1 of 2 standbys, as no further machine bids"
    ]
    reasons = [action.reason for action in preview_launch(plan.trial, timezone.now())]
    assert sum(reason.endswith("has capacity for a standby of the workload") for reason in reasons) == 1
    deployment = start_shop(three[0], redundancy=2)
    assert sum_hourly_price(deployment).words == plan.price.words == "2 EUR an hour"
    lose_for_good(get_primary_node(deployment))
    run_until_settled(deployment)
    assert sum_hourly_price(deployment).words == "1 EUR an hour"
