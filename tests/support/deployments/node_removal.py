"""Run a deployment on a chosen machine, lose that machine, and remove it."""

from datetime import timedelta
from typing import Any

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from deployments.engine.advance import deployment_advance
from deployments.machines.loss import record_lost_nodes
from deployments.models import Deployment
from deployments.rules import states
from node.actors.invocation import invoke
from node.models import Node
from tests.support.deployments import factories

LATE = timedelta(seconds=NUMBERS.node_lost_after_s + 1)


def start_on_node(node: Node, host: Node) -> Deployment:
    deployment = factories.submit_ensemble(
        host,
        factories.make_owner(),
        factories.make_ensemble(
            {"one": factories.make_allocation("service")},
            nodes={"here": {"allocations": ["one"], "peer": node.peer_id}},
        ),
    )
    deployment_advance(deployment.pk)
    row = deployment.allocations.get()
    assert row.node == node
    factories.started(row)
    assert deployment_advance(deployment.pk) == states.RUNNING
    return deployment


def remove_node(host: Node, root: Identity, **payload: Any) -> dict[str, Any]:
    return invoke(
        identity=root, path="/dms/node/workers/end", payload=payload, source="rest", node=host
    ).wire()


def mark_lost(node: Node) -> None:
    Node.objects.filter(pk=node.pk).update(last_seen_at=timezone.now() - LATE)
    assert [lost.pk for lost in record_lost_nodes(timezone.now())] == [node.pk]
