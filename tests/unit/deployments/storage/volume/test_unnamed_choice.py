"""Which unnamed volume a deployment gets after an earlier one of the same name, and what its owner is told."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.models import Identity
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment
from deployments.operations.cleanup.removal import delete_ended_deployments, prune_old_deployments
from deployments.rules import states
from deployments.storage.volume.selectors import list_volume_mounts
from deployments.storage.volume.unnamed import (
    claim_unnamed_volumes,
    list_cascading_volumes,
    record_unused_volumes,
)
from node.models import Node, Onboarding, Volume
from tests.support.deployments import factories

pytestmark = [pytest.mark.slow, pytest.mark.django_db]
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


def version(node: Node, owner: Identity, path: str = "/db", service: str = "db", **more: Any) -> Deployment:
    """Return a deployment called shop whose service has started with an unnamed volume at `path`."""
    made = factories.submit_ensemble(
        node, owner, factories.make_ensemble({service: factories.make_allocation(**more)}), name="shop"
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


def test_a_deletion_takes_only_the_volumes_of_its_owner_and_names_them() -> None:
    node, ann, ben = factories.make_node(), factories.make_owner("ann"), factories.make_owner("ben")
    end(first := version(node, ann))
    end(second := version(node, ann), version(node, ben))
    assert list_cascading_volumes(Deployment.objects.filter(pk=second.pk)) == []
    assert list_cascading_volumes(Deployment.objects.filter(owner=ann)) == [
        Volume.objects.get(owner=ann).name
    ]
    delete_ended_deployments([first.pk, second.pk], actor="")
    assert [row.owner for row in Volume.objects.filter(delete_wanted=False)] == [ben]


def test_a_volume_stays_when_its_deployment_expires_while_the_next_one_waits() -> None:
    node, owner = factories.make_node(), factories.make_owner()
    end(version(node, owner))
    factories.submit_ensemble(
        node, owner, factories.make_ensemble({"db": factories.make_allocation()}), name="shop"
    )
    assert prune_old_deployments(timezone.now() + timedelta(days=91)) == 1
    assert not Volume.objects.get().delete_wanted


def test_mount_without_reserved_disk_is_limited_by_the_offer_of_the_node() -> None:
    node = factories.make_node()
    resources = {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": 0, "limit": "offer"}}
    made = version(node, factories.make_owner(), resources=resources)
    (mount,) = list_volume_mounts(Volume.objects.get(), [made.allocations.get().pk])
    assert mount.limit_bytes == Onboarding.objects.get().disk_bytes
