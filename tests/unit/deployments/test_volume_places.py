"""A service comes back to the node that has its volume, and never begins empty elsewhere."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.numbers import NUMBERS
from deployments.models import Deployment
from deployments.nodes.services.loss import node_beat
from deployments.placement.plan import plan
from deployments.services.advance import deployment_advance
from deployments.services.stop import stop_ask
from node.models import Node
from node.volume.services import volume_mounted
from tests.unit.deployments import world

pytestmark = pytest.mark.django_db
VOLUME = {"type": "local", "name": "data", "src": "data", "mount_destination": "/data"}


@pytest.fixture
def three(monkeypatch: pytest.MonkeyPatch) -> tuple[Node, Node, Node]:
    """The host, and two further nodes of the site that are ready."""
    host, *further = world.make_node(), world.make_node(), world.make_node()
    monkeypatch.setenv("DMS_NODE_ID", str(host.pk))
    for node in further:
        node_beat(node, timezone.now(), starting=True)
    return host, *further


def database(**node: Any) -> dict[str, Any]:
    return world.ensemble(
        {"db": world.allocation("service", volumes=[VOLUME])}, nodes={"here": {"allocations": ["db"]} | node}
    )


def data_at(node: Node, owner: Identity) -> None:
    volume_mounted(node, owner=owner, folder=owner.did, name="data", now=timezone.now())


def deployed(host: Node, owner: Identity, tree: dict[str, Any]) -> Deployment:
    deployment = world.submit(host, owner, tree)
    deployment_advance(deployment.pk)
    deployment.refresh_from_db()
    return deployment


@pytest.mark.parametrize("number", [0, 1, 2])
def test_it_runs_where_its_volume_is(three: tuple[Node, Node, Node], number: int) -> None:
    owner = world.make_owner()
    data_at(three[number], owner)
    data_at(three[number - 1], world.make_owner("bob"))
    assert plan(owner=owner, node=three[0], ensemble=database()).placements[0]["peer"] == three[number].name
    assert deployed(three[0], owner, database()).allocations.get().node == three[number]


def test_without_room_there_it_says_where_the_volume_is(three: tuple[Node, Node, Node]) -> None:
    owner = world.make_owner()
    data_at(three[2], owner)
    three[2].onboarding.delete()
    refused = deployed(three[0], owner, database())
    told = {reason["peer"]: reason["message"] for reason in refused.reasons}
    assert told[three[1].name] == f"its volumes are on the node {three[2].name}"
    stop_ask(refused, "given up")
    assert deployed(three[0], owner, database(peer=three[1].peer_id)).allocations.get().node == three[1]


def test_the_volumes_of_a_lost_node_hold_nobody(three: tuple[Node, Node, Node]) -> None:
    owner = world.make_owner()
    data_at(three[2], owner)
    late = timezone.now() - timedelta(seconds=NUMBERS.node_lost_after_s + 1)
    Node.objects.filter(pk=three[2].pk).update(last_seen_at=late)
    assert deployed(three[0], owner, database()).allocations.get().node in three[:2]


def test_the_node_with_the_volumes_must_be_where_the_ensemble_wants_it(
    three: tuple[Node, Node, Node],
) -> None:
    owner = world.make_owner()
    data_at(three[1], owner)
    refused = deployed(three[0], owner, database(location={"accept": [{"continent": "Europe"}]}))
    assert "location" in {one["check"] for one in refused.reasons if one["peer"] == three[1].name}
