"""A site with three machines, and ways to lose one of them."""

from datetime import timedelta
from typing import Any

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.engine.advance import deployment_advance
from deployments.machines.loss import record_lost_nodes
from deployments.models import Allocation, Deployment
from deployments.rules import states
from node.models import Node
from tests.support.deployments import factories

Three = tuple[Node, Node, Node]
LATE = timedelta(seconds=NUMBERS.node_lost_after_s + 1)
GONE = timedelta(seconds=NUMBERS.part_lost_s + 1)


def lose_for_good(node: Node) -> None:
    mark_lost(node)
    mark_lost_long_ago(node)


def start_deployment(host: Node, **node: Any) -> tuple[Deployment, Allocation]:
    tree = factories.make_ensemble(
        {"one": factories.make_allocation("service")},
        nodes={"here": {"allocations": ["one"], "failure_recovery": "redeploy"} | node},
    )
    deployment = factories.submit_ensemble(host, factories.make_owner(), tree)
    deployment_advance(deployment.pk)
    row = deployment.allocations.get()
    factories.started(row)
    assert deployment_advance(deployment.pk) == states.RUNNING
    return deployment, deployment.allocations.get()


def mark_lost(node: Node) -> None:
    Node.objects.filter(pk=node.pk).update(last_seen_at=timezone.now() - LATE)
    assert [lost.pk for lost in record_lost_nodes(timezone.now())] == [node.pk]


def mark_lost_long_ago(node: Node) -> None:
    Node.objects.filter(pk=node.pk).update(lost_at=timezone.now() - GONE)


def backdate_loss(node: Node) -> None:
    late = timezone.now() - timedelta(seconds=NUMBERS.part_lost_s + NUMBERS.node_lost_after_s + 1)
    Node.objects.filter(pk=node.pk).update(last_seen_at=late, lost_at=late)
