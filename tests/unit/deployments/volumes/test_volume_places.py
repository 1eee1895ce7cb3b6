"""A service comes back to the node that has its volume, and never begins empty elsewhere."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.conf import settings
from django.utils import timezone

from capabilities.models import Identity
from deployments.bids.services.constraints import build_deployment_bid_request
from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import start_ended_deployment
from deployments.machines.loss import handle_node_heartbeat
from deployments.models import Deployment
from deployments.plans.plan import plan_placement
from deployments.rules import states
from deployments.rules.reasons import VOLUME_HERE
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from deployments.volumes.descriptions import describe_volumes
from deployments.volumes.removal import delete_volume
from node.models import Node, Volume
from node.volumes.services import record_volume_mount, sync_volume_rows
from tests.support.deployments import factories
from tests.support.deployments.lost_nodes import backdate_loss
from tests.support.runner import start_allocation
from workers.volumes.folders import prepare_named_volume
from workers.volumes.services import find_missing_volume

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
VOLUME = {"type": "local", "name": "data", "src": "data", "mount_destination": "/data"}


@pytest.fixture
def three(monkeypatch: pytest.MonkeyPatch) -> tuple[Node, Node, Node]:
    """The host, and two further nodes of the site that are ready."""
    host, *further = factories.make_node(), factories.make_node(), factories.make_node()
    monkeypatch.setenv("DMS_NODE_ID", str(host.pk))
    for node in further:
        handle_node_heartbeat(node, timezone.now(), starting=True)
    return host, *further


def database(**node: Any) -> dict[str, Any]:
    return factories.make_ensemble(
        {"db": factories.make_allocation("service", volumes=[VOLUME])},
        nodes={"here": {"allocations": ["db"]} | node},
    )


def data_at(node: Node, owner: Identity) -> None:
    record_volume_mount(node, owner=owner, folder=owner.did, name="data", now=timezone.now())


def deployed(host: Node, owner: Identity, tree: dict[str, Any], **asked: Any) -> Deployment:
    deployment = factories.submit_ensemble(host, owner, tree, **asked)
    deployment_advance(deployment.pk)
    deployment.refresh_from_db()
    return deployment


@pytest.mark.parametrize("number", [0, 1, 2])
def test_service_is_placed_on_the_node_that_has_its_volume(
    three: tuple[Node, Node, Node], number: int
) -> None:
    owner = factories.make_owner()
    data_at(three[number], owner)
    data_at(three[number - 1], factories.make_owner("bob"))
    assert (
        plan_placement(owner=owner, node=three[0], ensemble=database()).placements[0]["peer"]
        == three[number].name
    )
    assert deployed(three[0], owner, database()).allocations.get().node == three[number]


def test_refusal_names_the_volume_node_when_that_node_is_full(three: tuple[Node, Node, Node]) -> None:
    owner = factories.make_owner()
    data_at(three[2], owner)
    three[2].onboarding.delete()
    refused = deployed(three[0], owner, database())
    told = {reason["peer"]: reason["message"] for reason in refused.reasons}
    assert told[three[1].name] == f"its volumes are on the machine {three[2].name}"
    request_deployment_stop(refused, StopRequested("alice"))
    assert deployed(three[0], owner, database(peer=three[1].peer_id)).allocations.get().node == three[1]


def drain(node: Node) -> None:
    Node.objects.filter(pk=node.pk).update(draining_at=timezone.now())


def notices(deployment: Deployment) -> list[str]:
    return list(deployment.events.filter(kind="notice").values_list("text", flat=True))


@pytest.mark.parametrize("away", [backdate_loss, drain])
def test_service_is_refused_or_queued_while_its_volume_node_is_unavailable(
    three: tuple[Node, Node, Node], away: Callable[[Node], None]
) -> None:
    owner = factories.make_owner()
    data_at(three[2], owner)
    away(three[2])
    refused = deployed(three[0], owner, database())
    assert refused.status == states.FAILED
    assert f"wait for {three[2].name} (--queue)" in refused.reason and "`peer`" in refused.reason
    waiting = deployed(three[0], owner, database(), queue=True)
    assert waiting.queued_at is not None and not waiting.allocations.exists()
    Node.objects.filter(pk=three[2].pk).update(last_seen_at=timezone.now(), lost_at=None, draining_at=None)
    deployment_advance(waiting.pk, has_room=True)
    assert waiting.allocations.get().node == three[2]


def test_a_full_host_node_says_why_no_other_node_takes_over(three: tuple[Node, Node, Node]) -> None:
    owner = factories.make_owner()
    data_at(three[0], owner)
    drain(three[0])
    reasons = plan_placement(owner=owner, node=three[0], ensemble=database()).reasons
    assert VOLUME_HERE in {one["check"] for one in reasons if one["peer"] == three[0].name}


def test_queue_reserves_capacity_only_on_the_node_of_the_volume(three: tuple[Node, Node, Node]) -> None:
    owner = factories.make_owner()
    data_at(three[0], owner)

    def small(node: Node) -> Deployment:
        tree = factories.make_ensemble({"one": factories.make_allocation("service")})
        tree["nodes"]["here"]["peer"] = node.peer_id
        return deployed(three[0], owner, tree)

    small(three[0])
    large = database()
    large["allocations"]["db"]["resources"]["cpu"]["cores"] = 2
    assert deployed(three[0], owner, large, queue=True).queued_at is not None
    Deployment.objects.exclude(queued_at=None).update(queued_at=timezone.now() - timedelta(days=1))
    assert [small(node).allocations.exists() for node in three] == [False, True, True]


def test_start_after_the_volume_was_deleted_reports_it_as_new(three: tuple[Node, Node, Node]) -> None:
    owner = factories.make_owner()
    data_at(three[0], owner)
    deployment = deployed(three[0], owner, database())
    factories.report_ended(deployment.allocations.get(), "start_failed")
    deployment_advance(deployment.pk)
    delete_volume(Volume.objects.get())
    start_ended_deployment(deployment.pk, actor=owner.did, name=owner.name, now=timezone.now())
    assert notices(deployment) == ["volume data exists already", "volume data is new"]


def test_volume_on_a_pinned_other_node_is_reported_as_new(three: tuple[Node, Node, Node]) -> None:
    owner = factories.make_owner()
    data_at(three[2], owner)
    assert [told.exists for told in describe_volumes(owner, factories.parse_or_refuse(database())[0])] == [
        True
    ]
    assert notices(deployed(three[0], owner, database(peer=three[1].peer_id))) == [
        f"volume data is new on the machine that `peer` names; the one on {three[2].name} stays there",
        f"the volume data stays behind on {three[2].name}; on {three[1].name}, the workload begins with an empty one",
    ]


def test_redeploy_moves_and_reports_the_volume_left_behind(three: tuple[Node, Node, Node]) -> None:
    owner = factories.make_owner()
    data_at(three[2], owner)
    deployment = deployed(three[0], owner, database(failure_recovery="redeploy"))
    factories.started(deployment.allocations.get())
    deployment_advance(deployment.pk)
    backdate_loss(three[2])
    deployment_advance(deployment.pk)
    assert deployment.allocations.get().node in three[:2]
    assert notices(deployment)[-1].startswith(f"the volume data stays behind on {three[2].name}")


def test_new_version_goes_to_the_node_where_its_predecessor_is_starting(
    three: tuple[Node, Node, Node],
) -> None:
    owner = factories.make_owner()
    data_at(three[2], owner)
    deployment = deployed(three[0], owner, database(failure_recovery="redeploy"))
    factories.started(deployment.allocations.get())
    deployment_advance(deployment.pk)
    backdate_loss(three[2])
    deployment_advance(deployment.pk)
    deployment.refresh_from_db()
    starting = deployment.allocations.get()
    (asked,) = build_deployment_bid_request(deployment, factories.parse_or_refuse(database())[0]).nodes
    assert starting.status == "pending" and asked.peer == starting.node.peer_id != three[2].peer_id


def test_volumes_on_two_nodes_require_the_owner_to_choose_one(three: tuple[Node, Node, Node]) -> None:
    owner = factories.make_owner()
    data_at(three[1], owner)
    record_volume_mount(three[2], owner=owner, folder=owner.did, name="logs", now=timezone.now())
    tree = database()
    tree["allocations"]["db"]["volumes"] = [VOLUME, "logs:/logs"]
    refused = deployed(three[0], owner, tree)
    assert "no machine has all of its volumes" in refused.reason and three[1].peer_id in refused.reason
    tree["nodes"]["here"]["peer"] = three[1].peer_id
    assert deployed(three[0], owner, tree).allocations.get().node == three[1]


def test_replicas_each_return_to_their_own_copy(three: tuple[Node, Node, Node]) -> None:
    owner, homes = factories.make_owner(), {"a": three[2], "b": three[1]}
    for name, node in homes.items():
        last = f"{'0' * 64}_{name}.{name}"
        record_volume_mount(
            node, owner=owner, folder="f", name="data", now=timezone.now(), allocation_id=last
        )
    tree = factories.make_ensemble(
        {name: factories.make_allocation("service", volumes=[VOLUME]) for name in homes},
        nodes={name: {"allocations": [name]} for name in homes},
    )
    assert {row.name: row.node for row in deployed(three[0], owner, tree).allocations.all()} == homes


def test_additional_spread_replica_is_not_drawn_to_the_volume_of_another(
    three: tuple[Node, Node, Node],
) -> None:
    owner, last = factories.make_owner(), f"{'0' * 64}_here.db"
    record_volume_mount(
        three[2], owner=owner, folder="f", name="data", now=timezone.now(), allocation_id=last
    )
    tree = database()
    tree["allocations"]["db"] |= {"replicas": 3, "spread": True}
    homes = {row.name: row.node for row in deployed(three[0], owner, tree).allocations.all()}
    assert (homes["db-1"], set(homes.values())) == (three[2], set(three))


def test_volume_about_to_be_created_pins_the_next_deployment_to_its_node(
    three: tuple[Node, Node, Node],
) -> None:
    owner = factories.make_owner()
    deployed(three[0], owner, database(peer=three[2].peer_id), name="first")
    assert deployed(three[0], owner, database(), name="second").allocations.get().node == three[2]


def test_volume_with_missing_files_blocks_deployments_until_it_is_deleted(
    three: tuple[Node, Node, Node],
) -> None:
    owner = factories.make_owner()
    data_at(three[0], owner)
    sync_volume_rows(three[0], (), timezone.now())
    refused = deployed(three[0], owner, database())
    assert "the files of the volume data" in refused.reason and "volumes delete data" in refused.reason
    waiting = deployed(three[0], owner, database(), queue=True)
    assert waiting.queued_at is not None
    delete_volume(Volume.objects.get())
    deployment_advance(waiting.pk, has_room=True)
    assert waiting.allocations.exists()


def test_an_attempt_waits_for_a_folder_that_is_gone(three: tuple[Node, Node, Node]) -> None:
    owner = factories.make_owner()
    folder = prepare_named_volume(settings.DMS_HOME.root, owner.did, "data")
    record_volume_mount(three[0], owner=owner, folder=folder.parent.name, name="data", now=timezone.now())
    allocation = deployed(three[0], owner, database()).allocations.get()
    folder.rmdir()
    start_allocation(allocation.pk)
    allocation.refresh_from_db()
    assert allocation.status == "pending" and allocation.progress.endswith("volumes delete data")
    start_allocation(allocation.pk)
    assert allocation.deployment.events.filter(text__contains="files are gone").count() == 1
    assert not folder.exists()
    folder.mkdir()
    assert not find_missing_volume(allocation) and Volume.objects.get().missing_at is None


def test_the_node_with_the_volumes_must_be_where_the_ensemble_wants_it(
    three: tuple[Node, Node, Node],
) -> None:
    owner = factories.make_owner()
    data_at(three[1], owner)
    refused = deployed(three[0], owner, database(location={"accept": [{"continent": "Europe"}]}))
    assert "location" in {one["check"] for one in refused.reasons if one["peer"] == three[1].name}
