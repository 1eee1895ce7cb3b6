"""The doors to images: who sees, pulls and deletes them, and what keeps one from being deleted."""

from dataclasses import dataclass
from typing import Any

import pytest
from django.utils import timezone

from capabilities.models import AuditEntry, Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_user_identity
from deployments.engine.advance import deployment_advance
from deployments.ensemble.workload.model import Workload
from deployments.images.selectors import list_images_in_use, list_pending_images
from deployments.models import Allocation
from deployments.rules.images import derive_image_name
from dmsweb.accounts.services import create_user
from node.actors.invocation import invoke
from node.images.services import ObservedImage, finish_image_pull, sync_image_rows
from node.machines.services.ledger import find_free_capacity, ledger
from node.models import Image, Node
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.factories import GIB

pytestmark = pytest.mark.ci


@dataclass
class Place:
    node: Node
    admin: Identity
    alice: Identity
    bob: Identity

    def ask(self, who: Identity, verb: str, **payload: Any) -> dict[str, Any]:
        path = f"/dms/node/image/{verb}"
        return invoke(identity=who, path=path, payload=payload, source="rest", node=self.node).wire()

    def names(self, who: Identity) -> list[str]:
        return [item["Name"] for item in self.ask(who, "list")["Images"]]

    def found(self, **of: Identity | None) -> None:
        """The worker finds an image for each name; None stands for one that somebody pulled by hand."""
        sync_image_rows(
            self.node,
            [
                ObservedImage(
                    image_id=f"sha256:{number:064x}",
                    names=(f"{name}:1",),
                    size_bytes=(number + 1) * GIB,
                    counted_bytes=(number + 1) * GIB if owner else 0,
                    busy=False,
                    containers=() if owner else ("shop",),
                    used_at=timezone.now(),
                    brought=owner is not None,
                    owner_did=owner.did if owner else "",
                )
                for number, (name, owner) in enumerate(of.items())
            ],
        )


@pytest.fixture
def place(db: None, monkeypatch: pytest.MonkeyPatch) -> Place:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    node = factories.make_node()  # it holds the key of the site, which people need
    people = [
        ensure_user_identity(create_user(name, admin=admin))
        for name, admin in (("root", True), ("alice", False), ("bob", False))
    ]
    return Place(node, *people)


def test_users_see_their_own_images_and_an_administrator_sees_all(place: Place) -> None:
    place.found(web=place.alice, db=place.bob, hand=None)
    assert place.names(place.alice) == ["web:1"]
    assert place.names(place.admin) == ["hand:1", "db:1", "web:1"]
    assert place.ask(place.admin, "list")["CountedBytes"] == 3 * GIB
    with pytest.raises(Refusal, match="image db:1 not found") as caught:
        place.ask(place.alice, "delete", Name="db:1")
    assert caught.value.code == "not_found"
    assert place.ask(place.alice, "delete", Name="docker.io/library/web:1")["OK"]
    assert place.names(place.alice) == []
    told = AuditEntry.objects.filter(path="/dms/node/image/delete", outcome="allowed")
    assert list(told.values_list("actor", flat=True)) == [place.alice.did]


def test_image_used_or_pulled_by_others_is_not_deleted(place: Place) -> None:
    place.found(web=place.alice, hand=None)
    execution = {"type": "docker", "image": "web:1"}
    one = factories.make_allocation("service", executor="docker", execution=execution)
    deployment = factories.submit_ensemble(place.node, place.bob, factories.make_ensemble({"one": one}))
    deployment_advance(deployment.pk)
    (item,) = place.ask(place.alice, "list")["Images"]
    assert (item["Allocations"], item["Others"]) == ([], 1)
    with pytest.raises(Refusal, match=r"image web:1 is used by 1 other$"):
        place.ask(place.alice, "delete", Name="web:1")
    with pytest.raises(Refusal, match="is used by the container shop"):
        place.ask(place.admin, "delete", Name="hand:1")
    Image.objects.update(containers=[])
    with pytest.raises(Refusal, match="was not pulled by this site"):
        place.ask(place.admin, "delete", Name="hand:1")


def test_an_image_stays_while_a_deployment_waits_for_it(place: Place) -> None:
    place.found(web=place.alice)
    one = factories.make_allocation(
        "service", executor="docker", execution={"type": "docker", "image": "web:1"}
    )
    waiting = factories.submit_ensemble(place.node, place.alice, factories.make_ensemble({"one": one}))
    with pytest.raises(Refusal, match=f"is used by {waiting.pk}_here.one"):
        place.ask(place.alice, "delete", Name="web:1")
    assert list_pending_images(place.node) == {"web:1"}


def test_an_image_that_was_built_for_an_allocation_is_used_by_it(place: Place) -> None:
    place.found(web=place.alice)
    one = factories.make_allocation(
        "service", executor="docker", execution={"type": "docker", "image": "web:1"}
    )
    deployment_advance(
        factories.submit_ensemble(place.node, place.alice, factories.make_ensemble({"one": one})).pk
    )
    row = Allocation.objects.get()
    params = row.spec["execution"]["params"]
    params["build"] = {"context": "0" * 64}
    row.save(update_fields=["spec"])
    built = derive_image_name(
        Workload.from_params(params),
        node=place.node.identity.did,
        owner=place.alice.did,
        deployment=row.deployment_id,
    )
    assert list_images_in_use(place.node) >= {built} and built.startswith("dms-build.local/web:")
    assert place.ask(place.alice, "list")["Images"][0]["Allocations"] == []
    Image.objects.update(names=[built])
    assert place.ask(place.alice, "list")["Images"][0]["Allocations"] == [row.pk]


def test_images_count_as_disk_usage_and_unused_ones_as_reclaimable(place: Place) -> None:
    place.found(web=place.alice, db=place.bob)
    Image.objects.filter(label="web:1").update(busy=True)
    view = ledger(place.node)
    assert (view.images.disk_bytes, view.free.disk_bytes) == (3 * GIB, 47 * GIB)
    now = find_free_capacity(place.node, {})
    assert now is not None and now[0].free.disk_bytes == 49 * GIB


def test_a_list_shows_a_pull_or_its_image_and_never_both(place: Place) -> None:
    def listed():
        return [(item["State"], item["Brought"]) for item in place.ask(place.admin, "list")["Images"]]

    place.ask(place.alice, "pull", Name="web:1")
    place.found(web=None)
    assert [state for state, _ in listed()] == ["pulling"]
    place.found(web=place.alice)
    assert listed() == [("here", True)]


def test_failed_pull_shows_its_reason_until_it_is_retried(place: Place) -> None:
    with pytest.raises(Refusal, match="not the name of an image"):
        place.ask(place.alice, "pull", Name="a b")
    assert place.ask(place.alice, "pull", Name="postgres:17")["Node"] == place.node.name
    finish_image_pull(Image.objects.get(), "the registry does not answer")
    (item,) = place.ask(place.alice, "list")["Images"]
    assert (item["State"], item["Progress"]) == ("failed", "the registry does not answer")
    place.ask(place.alice, "pull", Name="postgres:17")
    assert place.ask(place.alice, "list")["Images"][0]["State"] == "pulling"
