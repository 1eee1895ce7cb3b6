"""Start, stop and list single containers through the door: owner, administrator, stranger, and what is foreign."""

from dataclasses import dataclass
from typing import Any

import pytest
from django.utils import timezone
from hypothesis import given
from hypothesis import strategies as st

from capabilities.models import AuditEntry, Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_user_identity
from deployments.containers.rules import (
    build_container_ensemble,
    build_single_allocation_id,
    derive_container_name,
)
from deployments.engine.advance import deployment_advance
from deployments.ensemble.parse import parse_ensemble_document
from deployments.models import Allocation, Deployment
from dmsweb.accounts.services import create_user
from node.actors.invocation import invoke
from node.machines.services.hardware import record_external_containers
from node.models import ForeignContainer, Node
from node.outside import OUTSIDE
from tests.support.deployments import factories
from workers.docker.rules.container import format_container_name

pytestmark = pytest.mark.ci

START = {"Image": "registry.example/team/web:1.2", "Cmd": ["serve"], "Env": {"A": "1"}}


@dataclass
class Place:
    node: Node
    admin: Identity
    alice: Identity
    bob: Identity

    def ask(self, who: Identity, verb: str, **payload: Any) -> dict[str, Any]:
        path = f"/dms/node/container/{verb}"
        return invoke(identity=who, path=path, payload=payload, source="rest", node=self.node).wire()

    def running(self, who: Identity, **changes: Any) -> Allocation:
        started = self.ask(who, "start", **(START | changes))
        deployment_advance(started["EnsembleID"])
        allocation = Allocation.objects.get(pk=started["AllocationID"])
        assert factories.started(allocation)
        allocation.refresh_from_db()
        return allocation


@pytest.fixture
def place(db: None, monkeypatch: pytest.MonkeyPatch) -> Place:
    # Whether somebody on this machine has the port that is asked for is not the test's business.
    monkeypatch.setattr(OUTSIDE, "probe", None)
    node = factories.make_node()
    people = [
        ensure_user_identity(create_user(name, admin=admin))
        for name, admin in (("root", True), ("alice", False), ("bob", False))
    ]
    return Place(node, *people)


def stranger(node: Node, name: str = "database", container_id: str = "f00dfeed" * 8) -> ForeignContainer:
    row = ForeignContainer(container_id=container_id, name=name, image="postgres:16", state="running")
    record_external_containers(node, "docker", [row], timezone.now())
    return ForeignContainer.objects.get(container_id=container_id)


def test_starting_a_container_creates_a_deployment_with_one_allocation(place: Place) -> None:
    port = {"Public": 20_080, "Private": 80}
    resources = {"CPU": 0.25, "RAM": "128MiB", "Disk": "2GiB"}
    answer = place.ask(place.alice, "start", **START, Ports=[port], Resources=resources)
    deployment = Deployment.objects.get(pk=answer["EnsembleID"])
    assert (answer["OK"], answer["Name"], deployment.name, deployment.owner) == (
        True,
        "web",
        "web",
        place.alice,
    )
    deployment_advance(deployment.pk)
    allocation = deployment.allocations.get()
    assert allocation.pk == answer["AllocationID"]
    assert (allocation.type, allocation.executor) == ("service", "docker")
    assert allocation.spec["execution"]["params"]["image"] == START["Image"]
    assert allocation.granted["cpu"]["cores"] == 0.25
    assert allocation.ports == [{"public": 20_080, "private": 80, "protocol": "tcp"}]
    assert AuditEntry.objects.filter(path="/dms/node/container/start", outcome="allowed").count() == 1


def test_start_accepts_resources_in_the_format_of_responses(place: Place) -> None:
    told = {
        "cpu": {"cores": 0.25, "threads": 4},
        "ram": {"size": 128 << 20},
        "disk": {"size": "2GiB"},
        "gpus": [],
    }
    answer = place.ask(place.alice, "start", **START, Resources=told)
    (spec,) = Deployment.objects.get(pk=answer["EnsembleID"]).ensemble["V1"]["allocations"].values()
    resources = spec["resources"]
    assert (resources["cpu"]["cores"], resources["ram"]["size"], resources["disk"]["size"]) == (
        0.25,
        128 << 20,
        2 << 30,
    )


def test_list_shows_own_containers_and_all_to_an_administrator(place: Place) -> None:
    mine, theirs = place.running(place.alice), place.running(place.bob, Name="other")
    stranger(place.node)
    (item,) = place.ask(place.alice, "list")["Containers"]
    assert (item["AllocationID"], item["ExecutionID"]) == (mine.pk, mine.execution_id)
    assert item["ContainerName"] == format_container_name(place.node.identity.did, mine.execution_id)
    assert (item["Running"], item["Image"], item["ReadOnly"]) == (True, START["Image"], False)
    assert (item["Name"], item["Deployment"], item["Owner"]) == ("here.web", "web", place.alice.did)
    every = place.ask(place.admin, "list")
    assert every["Total"] == 2
    assert {item["AllocationID"] for item in every["Containers"] if not item["ReadOnly"]} == {
        mine.pk,
        theirs.pk,
    }
    (foreign,) = [item for item in every["Containers"] if item["ReadOnly"]]
    assert (foreign["Name"], foreign["Image"], foreign["Running"]) == ("database", "postgres:16", True)
    assert len(place.ask(place.admin, "list", Own=True)["Containers"]) == 2
    assert place.ask(place.admin, "list", ExecutionType="process")["Containers"] == []


@pytest.mark.parametrize("by", ["execution_id", "pk", "name", "spelled", "container"])
def test_stop_by_any_identifier_ends_the_deployment(place: Place, by: str) -> None:
    row = place.running(place.alice)
    names = {
        "spelled": str(row),
        "container": format_container_name(place.node.identity.did, row.execution_id),
    }
    answer = place.ask(place.alice, "stop", ExecutionID=names.get(by) or getattr(row, by))
    assert answer == {"OK": True, "EnsembleID": row.deployment_id, "AllocationID": row.pk, "Error": ""}
    assert Deployment.objects.get(pk=row.deployment_id).stopping


def test_other_user_can_neither_list_nor_stop_a_container(place: Place) -> None:
    row = place.running(place.alice)
    foreign = stranger(place.node)
    assert place.ask(place.bob, "list")["Containers"] == []
    for key in (row.execution_id, row.pk, "web", foreign.container_id, foreign.name):
        with pytest.raises(Refusal) as refused:
            place.ask(place.bob, "stop", ExecutionID=key)
        assert refused.value.status == 404
    assert not Deployment.objects.get(pk=row.deployment_id).stopping


@pytest.mark.parametrize("key", ["database", "f00dfeed" * 8, "f00dfeedf00d"])
def test_a_foreign_container_is_refused_with_the_reason(place: Place, key: str) -> None:
    stranger(place.node)
    with pytest.raises(Refusal, match="external container") as refused:
        place.ask(place.admin, "stop", ExecutionID=key)
    assert (refused.value.code, refused.value.status) == ("foreign_container", 409)
    assert "docker stop database" in refused.value.hint


def test_stop_refuses_ended_and_ambiguous_containers_with_a_reason(place: Place) -> None:
    first, second = place.running(place.alice), place.running(place.alice)
    with pytest.raises(Refusal, match="more than one") as refused:
        place.ask(place.alice, "stop", ExecutionID="web")
    assert first.execution_id in refused.value.hint
    assert second.execution_id in refused.value.hint
    factories.report_ended(first, "exit_code", 1)
    with pytest.raises(Refusal, match="does not run: it is failed"):
        place.ask(place.alice, "stop", ExecutionID=first.execution_id)


@pytest.mark.django_db
@pytest.mark.parametrize(
    "payload",
    [{}, {"Image": "No Image"}, {"Image": "a", "Name": "not_a_name"}, {"Image": "a", "Type": "cron"},
     {"Image": "a", "Resources": {"CPU": "many"}}, {"Image": "a", "Ports": [{"Private": 0}]}],
)  # fmt: skip
def test_invalid_start_is_refused_without_creating_a_deployment(
    place: Place, payload: dict[str, Any]
) -> None:
    with pytest.raises(Refusal) as refused:
        place.ask(place.alice, "start", **payload)
    assert refused.value.reasons
    assert not Deployment.objects.exists()


def test_external_container_rows_mirror_the_engine(place: Place) -> None:
    first = stranger(place.node, "a", "a" * 64)
    rows = [
        ForeignContainer(container_id="a" * 64, name="a", state="exited"),
        ForeignContainer(container_id="b" * 64, name="b" * 300, state="running"),
    ]
    assert record_external_containers(place.node, "docker", rows, timezone.now()) == 2
    first.refresh_from_db()
    assert first.state == "exited"
    record_external_containers(place.node, "docker", [], timezone.now())
    assert not ForeignContainer.objects.exists()


@given(st.text(max_size=80), st.lists(st.text(max_size=80), max_size=2))
def test_every_generated_name_is_valid_in_an_ensemble(image: str, command: list[str]) -> None:
    name = derive_container_name(image, command)
    made = build_container_ensemble(
        name,
        executor="process",
        kind="task",
        execution={"cmd": ["true"]},
        resources={"cpu": {"cores": 1}, "ram": {"size": "64MiB"}, "disk": {"size": "1GiB"}},
        ports=[],
    )
    parsed = parse_ensemble_document(made)
    assert not parsed.errors
    assert build_single_allocation_id("d", name) == f"d_here.{name}"


def test_container_name_is_derived_from_image_or_command() -> None:
    assert derive_container_name("registry.example:5000/team/web:1.2", []) == "web"
    assert derive_container_name("nginx@sha256:abc", []) == "nginx"
    assert derive_container_name("", ["/usr/bin/env", "x"]) == "env"
    assert derive_container_name("", []) == "container"


def test_one_of_several_allocations_is_stopped_alone(place: Place) -> None:
    tree_of_two = factories.make_ensemble(
        {name: factories.make_allocation("service") for name in ("one", "two")}
    )
    deployment = factories.submit_ensemble(place.node, place.alice, tree_of_two)
    deployment_advance(deployment.pk)
    one, two = deployment.allocations.order_by("name")
    assert factories.started(one)
    one.refresh_from_db()
    with pytest.raises(Refusal, match="is starting") as refused:
        place.ask(place.alice, "stop", ExecutionID=one.execution_id)
    assert "running" in refused.value.hint
    assert factories.started(two)
    deployment_advance(deployment.pk)
    assert place.ask(place.alice, "stop", ExecutionID=one.execution_id)["OK"]
    one.refresh_from_db()
    assert one.stopping
    two.refresh_from_db()
    deployment.refresh_from_db()
    assert not two.stopping
    assert not deployment.stopping
