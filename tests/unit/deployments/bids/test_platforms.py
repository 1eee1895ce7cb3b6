"""What a machine cannot do: it declines an image for another platform, and names limits that it cannot apply."""

from typing import Any

import pytest
from django.utils import timezone

from deployments.allocations.api import AllocationSerializer
from deployments.bids.rules.request import RequestedEnsemble, RequestedNode
from deployments.bids.services.bidding import offers
from deployments.engine.advance import deployment_advance
from deployments.ensemble.parse import parse_ensemble_document
from deployments.models import Allocation, Bid
from node.machines.rules.engines import EngineTraits
from node.models import Node
from tests.support.deployments import factories
from tests.support.reports import report_started

APP = {"type": "docker", "image": "app"}
STORE = {"type": "local", "src": "store", "mount_destination": "/a"}


def requested(platform: str) -> RequestedEnsemble:
    execution: dict[str, Any] = {"type": "docker", "image": "app", "platform": platform}
    tree = factories.make_ensemble(
        {"web": factories.make_allocation("service", executor="docker", execution=execution)}
    )
    return RequestedEnsemble.from_ensemble(parse_ensemble_document(tree).require_ensemble())


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("platform", "known", "declines"),
    [
        ("linux/arm64", ["386", "amd64"], True),
        ("linux/arm64/v8", ["amd64", "arm64"], False),
        ("linux/x86_64", ["amd64"], False),
        ("linux", ["amd64"], False),
        ("linux/arm64", None, False),
    ],
)
def test_node_declines_an_image_for_an_unsupported_platform(
    platform: str, known: list[str] | None, declines: bool
) -> None:
    node = factories.make_node()
    node.executors = {"docker": {"available": True, "platforms": known}}
    Node.objects.filter(pk=node.pk).update(executors=node.executors)
    asked = requested(platform)
    # Another site reads the same from the message.
    heard = RequestedNode.parse(asked.nodes[0].document())
    assert [name for name, _ in heard.platforms] == [platform]
    (reasons,) = offers(node, asked, None, owner=factories.make_owner()).values()
    assert [reason["check"] for reason in reasons] == (["platform"] if declines else [])
    if declines:
        assert reasons[0]["path"] == "allocations.web.execution.platform"
        assert reasons[0]["available"] == "linux/386, linux/amd64"


@pytest.mark.django_db
@pytest.mark.parametrize("podman", [True, False])
@pytest.mark.parametrize(
    ("members", "path", "hint"),
    [
        ({"execution": {**APP, "links": ["db:mysql"]}}, "execution.links", "aliases"),
        (
            {"volume": [STORE, {**STORE, "mount_destination": "/b", "subpath": "b"}]},
            "volume[1].subpath",
            "whole",
        ),
    ],
)
def test_node_declines_features_that_its_engine_lacks(
    podman: bool, members: dict[str, Any], path: str, hint: str
) -> None:
    node = factories.make_node()
    node.executors = {"docker": {"available": True, "cannot": list(EngineTraits(podman=podman).limitations)}}
    tree = factories.make_ensemble(
        {"web": factories.make_allocation("service", executor="docker", execution=APP) | members}
    )
    own, owner = (
        RequestedEnsemble.from_ensemble(parse_ensemble_document(tree).require_ensemble()),
        factories.make_owner(),
    )
    assert [place for _, place in own.nodes[0].abilities] == [f"allocations.web.{path}"]
    for asked in (own, RequestedEnsemble.parse(own.document("id", 1))):
        (reasons,) = offers(node, asked, None, owner=owner).values()
        assert [(one["check"], hint in one["hint"]) for one in reasons] == [("engine", True)] * podman


@pytest.mark.django_db
@pytest.mark.parametrize("works", [True, False])
def test_vm_can_require_kvm(works: bool) -> None:
    node = factories.make_node()
    node.executors = {"vm": {"available": True, "platforms": ["kvm"] if works else []}}
    Node.objects.filter(pk=node.pk).update(executors=node.executors)
    execution = {"type": "vm", "image": "/a/disk", "kvm": True}
    ensemble = factories.make_ensemble({"a": factories.make_allocation(executor="vm", execution=execution)})
    asked = RequestedEnsemble.from_ensemble(parse_ensemble_document(ensemble).require_ensemble())
    assert RequestedNode.parse(asked.nodes[0].document()).platforms[0][0] == "kvm"
    owner = factories.make_owner()
    (reasons,) = offers(node, asked, None, owner=owner).values()
    assert [reason["path"] for reason in reasons] == ([] if works else ["allocations.a.execution.kvm"])
    if not works:
        del execution["kvm"]
    deployment_advance(factories.submit_ensemble(node, owner, ensemble).pk)
    assert Bid.objects.get().bid["Terms"]["Guests"] == ("kvm" if works else "emulated")


@pytest.mark.django_db
@pytest.mark.parametrize("there", [True, False])
def test_vm_can_require_uefi(there: bool) -> None:
    node = factories.make_node()
    node.executors = {"vm": {"available": True, "platforms": ["uefi"] if there else []}}
    Node.objects.filter(pk=node.pk).update(executors=node.executors)
    execution = {"type": "vm", "image": "/a/disk", "uefi": True}
    ensemble = factories.make_ensemble({"a": factories.make_allocation(executor="vm", execution=execution)})
    asked = RequestedEnsemble.from_ensemble(parse_ensemble_document(ensemble).require_ensemble())
    assert "uefi" in asked.nodes[0].features
    (reasons,) = offers(node, asked, None, owner=factories.make_owner()).values()
    assert ["apt install ovmf" in reason["hint"] for reason in reasons] == ([] if there else [True])


@pytest.mark.django_db
def test_vm_on_a_node_without_docker_cannot_publish_ports() -> None:
    node = factories.make_node()
    node.executors = {"vm": {"available": True, "platforms": ["alone"]}}
    Node.objects.filter(pk=node.pk).update(executors=node.executors)
    tree = factories.make_ensemble(
        {"a": factories.make_allocation(executor="vm", execution={"type": "vm", "image": "/a/disk"})}
    )
    for ports, checks in (([], []), ([{"public": 0, "private": 22, "allocation": "a"}], ["port"])):
        tree["nodes"]["here"]["ports"] = ports
        asked = RequestedEnsemble.from_ensemble(parse_ensemble_document(tree).require_ensemble())
        (reasons,) = offers(node, asked, None, owner=factories.make_owner()).values()
        assert [reason["check"] for reason in reasons] == checks


@pytest.mark.django_db
def test_limits_the_node_could_not_apply_are_noted_on_the_allocation() -> None:
    deployment = factories.submit_ensemble(
        factories.make_node(),
        factories.make_owner(),
        factories.make_ensemble({"a": factories.make_allocation()}),
    )
    deployment_advance(deployment.pk)
    rows = Allocation.objects.select_related("deployment", "owner", "node__identity")
    notes = ["the container engine cannot limit CPU", "its labels are not set"]
    assert report_started(rows.get(), priv_addr="", started_at=timezone.now(), notes=notes)
    assert AllocationSerializer(rows.get()).data["notes"] == "\n".join(notes)
