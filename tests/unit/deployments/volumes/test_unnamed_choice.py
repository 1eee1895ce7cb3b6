"""Which unnamed volume a deployment gets after an earlier one of the same name, and what its owner is told."""

from datetime import timedelta
from typing import Any

import pytest
from django.test import Client
from django.urls import reverse
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_user_identity
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment
from deployments.removal.services import prune_old_deployments, purge_deleted_deployments
from deployments.rules import states
from deployments.volumes.selectors import list_volume_mounts
from deployments.volumes.unnamed import (
    claim_unnamed_volumes,
    record_unused_volumes,
)
from dmsweb.accounts.models import User
from dmsweb.accounts.services import create_user
from node.actors.invocation import invoke
from node.models import Node, Onboarding, Volume
from tests.support.deployments import factories

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
ANN, BEN = "a" * 16, "b" * 16


@pytest.mark.parametrize(("people", "same"), [((ANN, ANN), True), ((ANN, BEN), False), (("", ""), False)])
def test_job_inherits_an_unnamed_volume_only_from_the_same_known_person(
    people: tuple[str, str], same: bool
) -> None:
    node, orchestrator = factories.make_node(), factories.make_owner()
    names = set()
    for person in people:
        job = factories.submit_ensemble(
            node, orchestrator, factories.make_ensemble({"db": factories.make_allocation()}), name="shop"
        )
        deployment_advance(job.pk)
        rows = Deployment.objects.filter(pk=job.pk)
        rows.update(site=orchestrator.did, person=person)
        names.add(claim_unnamed_volumes(rows.get().allocations.get(), ["/db"], lambda name: "folder")["/db"])
        rows.update(status=states.COMPLETED)
    assert len(names) == (1 if same else 2)


def version(
    node: Node, owner: Identity, path: str = "/db", service: str = "db", kind: str = "task", **more: Any
) -> Deployment:
    """Return a deployment called shop whose service has started with an unnamed volume at `path`."""
    made = factories.submit_ensemble(
        node, owner, factories.make_ensemble({service: factories.make_allocation(kind, **more)}), name="shop"
    )
    deployment_advance(made.pk)
    allocation = made.allocations.get()
    claim_unnamed_volumes(allocation, [path] if path else [], lambda name: f"folder{owner.pk}")
    record_unused_volumes(allocation)
    return made


def end(*deployments: Deployment) -> None:
    Allocation.objects.filter(deployment__in=deployments).update(status="terminated")
    Deployment.objects.filter(pk__in=[one.pk for one in deployments]).update(
        status=states.COMPLETED, completed_at=timezone.now()
    )


@pytest.mark.parametrize(
    ("path", "service", "told"), [("/db", "db", 0), ("/db/18", "db", 1), ("", "db", 1), ("/db", "sql", 1)]
)
def test_a_new_version_says_which_volume_it_leaves_unused(path: str, service: str, told: int) -> None:
    node, owner = factories.make_node(), factories.make_owner()
    end(version(node, owner))
    old = Volume.objects.get()
    events = version(node, owner, path, service).events
    assert (
        events.filter(text__contains=f"does not mount the volume {old.name}, which was /db of db").count()
        == told
    )


def ask(owner: Identity, verb: str, **payload: object) -> dict[str, Any]:
    return invoke(identity=owner, path=f"/dms/node/{verb}", payload=payload, source="rest").wire()


@pytest.fixture
def node() -> Node:
    return factories.make_node()


@pytest.fixture
def ann(node: Node) -> Identity:
    return ensure_user_identity(create_user("ann"))


@pytest.mark.parametrize("how", ["delete", "prune", "retention"])
def test_unnamed_volume_outlives_its_last_deployment(how: str, node: Node, ann: Identity) -> None:
    end(shop := version(node, ann))
    name = Volume.objects.get().name
    if how == "delete":
        assert ask(ann, "deployment/delete", ID=shop.pk)["RemainingVolumes"] == [name]
    elif how == "prune":
        ask(ann, "deployment/prune", All=True)
    else:
        prune_old_deployments(timezone.now() + timedelta(days=91))
    assert purge_deleted_deployments(lambda key: None) == 1
    assert [volume["Name"] for volume in ask(ann, "volume/list")["Volumes"]] == [name]
    assert ask(ann, "volume/delete", Name=name)["OK"]


def test_deletion_with_unnamed_volumes_spares_inherited_ones_and_those_of_others(
    node: Node, ann: Identity
) -> None:
    end(first := version(node, ann), version(factories.make_node(), factories.make_owner("ben")))
    ask(ann, "deployment/delete", ID=first.pk)
    end(heir := version(node, ann))
    assert ask(ann, "deployment/delete", ID=heir.pk, WithUnnamedVolumes=True)["Volumes"] == []

    end(creator := version(node, ann, "/cache"))
    deleted = ask(ann, "deployment/delete", ID=creator.pk, WithUnnamedVolumes=True)["Volumes"]
    assert deleted == [Volume.objects.get(delete_wanted=True, destination="/cache").name]
    end(version(node, ann, "/logs"))
    assert len(ask(ann, "deployment/prune", All=True, WithUnnamedVolumes=True)["Volumes"]) == 1
    assert (
        list(Volume.objects.filter(delete_wanted=False).values_list("destination", flat=True)) == ["/db"] * 2
    )


@pytest.mark.parametrize("kind", ["service", "task"])
def test_volume_of_a_stopped_deployment_is_listed_as_its_own_and_needs_force(
    kind: str, node: Node, ann: Identity, client: Client
) -> None:
    end(version(node, ann, kind=kind))
    end(shop := version(node, ann, kind=kind))
    if kind == "task":
        assert ask(ann, "volume/list")["Volumes"][0]["Stopped"] == {}  # it has finished
        Deployment.objects.update(desired=states.Desired.STOP)
    (volume,) = ask(ann, "volume/list")["Volumes"]
    assert volume["Stopped"] == {shop.pk: "shop"}
    with pytest.raises(Refusal, match="has the data of shop, which is stopped"):
        ask(ann, "volume/delete", Name=volume["Name"])
    client.force_login(User.objects.get(username="ann"))
    assert "shop</a> (stopped)" in client.get(reverse("volumes")).text
    assert 'name="force"' in client.get(reverse("volume", args=[volume["ID"]])).text
    client.post(delete := reverse("volume-delete", args=[volume["ID"]]))
    assert not Volume.objects.get().delete_wanted
    client.post(delete, {"force": "1"})
    assert Volume.objects.get().delete_wanted


def test_mount_without_reserved_disk_is_limited_by_the_offer_of_the_node() -> None:
    node = factories.make_node()
    resources = {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": 0, "limit": "offer"}}
    made = version(node, factories.make_owner(), resources=resources)
    (mount,) = list_volume_mounts(Volume.objects.get(), [made.allocations.get().pk])
    assert mount.limit_bytes == Onboarding.objects.get().disk_bytes
