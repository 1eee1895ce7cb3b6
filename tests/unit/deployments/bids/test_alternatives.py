"""Equal machines share what each of them could take alone."""

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.models import Identity
from deployments.engine.advance import deployment_advance
from deployments.models import Bid
from deployments.plans.plan import plan_placement
from deployments.rules import states
from node.machines.services.hardware import record_usage_sample
from node.models import Node, Onboarding
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.node.hardware import CARD, FACTS, FixedProbe

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
DOCKER: dict[str, Any] = {"executor": "docker", "execution": {"type": "docker", "image": "x"}}


@pytest.fixture(autouse=True)
def unmeasured(monkeypatch: pytest.MonkeyPatch) -> None:
    """What this machine happens to have free is not the test's business."""
    monkeypatch.setattr(OUTSIDE, "probe", None)


@pytest.fixture
def node() -> Node:
    return factories.make_node()


@pytest.fixture
def owner() -> Identity:
    return factories.make_owner()


def other_machine(cores: int) -> Node:
    """Another node of this site."""
    made = factories.make_node(cpu_centicores=cores * 100)
    Node.objects.filter(pk=made.pk).update(created_at=timezone.now() + timedelta(seconds=1))
    return made


def test_nodes_that_fit_alone_but_not_together_are_spread_over_machines(node: Node, owner: Identity) -> None:
    other = other_machine(2)
    tree = factories.make_ensemble(
        {"one": factories.make_allocation("service"), "two": factories.make_allocation("service")}
    )
    for item in tree["allocations"].values():
        item["resources"] = {"cpu": {"cores": 1.5}, "ram": {"size": "1GiB"}, "disk": {"size": "1GiB"}}
    tree["nodes"] = {"a": {"allocations": ["one"]}, "b": {"allocations": ["two"]}}
    planned = plan_placement(owner=owner, node=node, ensemble=tree)
    assert planned.placeable
    assert {item["peer"] for item in planned.placements} == {node.name, other.name}
    made = factories.submit_ensemble(node, owner, tree)
    deployment_advance(made.pk)
    assert {row.node for row in made.allocations.all()} == {node, other}
    third = factories.submit_ensemble(node, owner, tree)
    deployment_advance(third.pk)
    third.refresh_from_db()
    assert third.status == states.FAILED


def test_two_nodes_that_want_the_same_port_go_to_two_machines(node: Node, owner: Identity) -> None:
    other = other_machine(2)
    docker: dict[str, Any] = {"executor": "docker", "execution": {"type": "docker", "image": "x"}}
    tree = factories.make_ensemble(
        {
            "one": factories.make_allocation("service", **docker),
            "two": factories.make_allocation("service", **docker),
        }
    )
    tree["nodes"] = {
        name: {
            "allocations": [its],
            "ports": [{"public": 20_000, "private": 80, "allocation": its}],
        }
        for name, its in (("a", "one"), ("b", "two"))
    }
    made = factories.submit_ensemble(node, owner, tree)
    deployment_advance(made.pk)
    made.refresh_from_db()
    assert {row.node for row in made.allocations.all()} == {node, other}, made.reasons


def gpu_nodes(*names: str, **gpu: Any) -> dict[str, Any]:
    resources = {
        "cpu": {"cores": 0.1}, "ram": {"size": "1GiB"}, "disk": {"size": "1GiB"}, "gpus": [gpu or {"vendor": "NVIDIA"}],
    }  # fmt: skip
    return {
        "allocations": {
            name: factories.make_allocation("service", resources=resources, **DOCKER) for name in names
        },
        "nodes": {f"on-{name}": {"allocations": [name]} for name in names},
    }


def give_one_gpu_each(monkeypatch, *nodes):
    monkeypatch.setattr(OUTSIDE, "probe", FixedProbe())
    for node in nodes:
        Node.objects.filter(pk=node.pk).update(hardware=FACTS.document())
        Onboarding.objects.filter(node=node).update(gpus=[CARD.document()])
        record_usage_sample(node)


def test_two_nodes_with_gpus_go_to_two_machines_with_one_gpu_each(
    node: Node, owner: Identity, monkeypatch
) -> None:
    other = other_machine(2)
    give_one_gpu_each(monkeypatch, node, other)
    tree = gpu_nodes("a", "b")
    planned = plan_placement(owner=owner, node=node, ensemble=tree)
    assert {item["peer"] for item in planned.placements} == {node.name, other.name}, planned.reasons
    made = factories.submit_ensemble(node, owner, tree)
    assert deployment_advance(made.pk) == states.PROVISIONING
    assert {row.node for row in made.allocations.all()} == {node, other}
    lost = Bid.objects.filter(verdict=Bid.Verdict.LOST).values_list("why", flat=True)
    assert {reason["check"] for reason in lost} == {"capacity"}
    assert {(reason["needed"], reason["available"]) for reason in lost} == {
        ("the GPUs of 2 nodes", "the GPUs of 1 node")
    }


def test_three_nodes_with_gpus_do_not_go_to_two_machines_with_one_each(
    node: Node, owner: Identity, monkeypatch
) -> None:
    give_one_gpu_each(monkeypatch, node, other_machine(2))
    made = factories.submit_ensemble(node, owner, gpu_nodes("a", "b", "c"))
    assert deployment_advance(made.pk) == states.FAILED
    made.refresh_from_db()
    assert {reason["check"] for reason in made.reasons} == {"gpus"}
