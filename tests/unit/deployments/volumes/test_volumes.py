"""The doors to volumes: who sees and deletes them, and what keeps one from being deleted."""

from dataclasses import dataclass
from typing import Any

import pytest
from django.utils import timezone

from capabilities.models import AuditEntry, Identity
from capabilities.people.services import (
    create_organisation,
    create_team,
    get_visible_team,
    set_organisation_member,
    set_team_member,
)
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_user_identity
from deployments.engine.advance import deployment_advance
from deployments.ensemble.document import deserialize_ensemble
from deployments.models import Deployment
from deployments.quotas.services import list_quota_violations, set_quota, sum_quota_usage
from deployments.rules.demand import Demand
from deployments.rules.sharing import Level
from deployments.sharing.teams import set_deployment_team
from deployments.versions.services import add_version_if_changed
from dmsweb.accounts.roles import get_role
from dmsweb.accounts.services import create_user
from node.actors.invocation import invoke
from node.machines.rules.resources import Resources
from node.models import Node, Volume
from node.outside import OUTSIDE
from node.volumes.services import record_volume_mount, record_volume_size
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
        path = f"/dms/node/volume/{verb}"
        return invoke(identity=who, path=path, payload=payload, source="rest", node=self.node).wire()

    def names(self, who: Identity) -> list[str]:
        return [item["Name"] for item in self.ask(who, "list")["Volumes"]]

    def volume(self, owner: Identity, name: str, size: int = GIB, allocation_id: str = "") -> Volume:
        row = record_volume_mount(
            self.node,
            owner=owner,
            allocation_id=allocation_id,
            folder=f"of-{owner.name}",
            name=name,
            now=timezone.now(),
        )
        record_volume_size(row.pk, size, timezone.now())
        return row


@pytest.fixture
def place(db: None, monkeypatch: pytest.MonkeyPatch) -> Place:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    node = factories.make_node()
    people = [
        ensure_user_identity(create_user(name, admin=admin))
        for name, admin in (("root", True), ("alice", False), ("bob", False))
    ]
    return Place(node, *people)


def test_users_see_and_delete_their_own_volumes_and_an_administrator_all(place: Place) -> None:
    place.volume(place.alice, "data")
    place.volume(place.bob, "data", 2 * GIB)
    assert place.names(place.alice) == ["data"]
    assert place.ask(place.admin, "list")["UsedBytes"] == 3 * GIB
    with pytest.raises(Refusal, match="several volumes are called data"):
        place.ask(place.admin, "delete", Name="data")
    assert place.ask(place.alice, "delete", Name="data")["UsedBytes"] == GIB
    assert place.names(place.alice) == []
    with pytest.raises(Refusal) as caught:
        place.ask(place.alice, "delete", Name="data", Owner="bob")
    assert caught.value.code == "not_found"
    place.ask(place.admin, "delete", Name="data", Owner="bob")
    told = AuditEntry.objects.filter(path="/dms/node/volume/delete", outcome="allowed")
    assert set(told.values_list("actor", flat=True)) == {place.alice.did, place.admin.did}


def mounting(place: Place, name: str, *, read_only: bool = False) -> Deployment:
    mount = {"type": "local", "name": "d", "src": name, "mount_destination": "/d", "read_only": read_only}
    return factories.submit_ensemble(
        place.node, place.alice, factories.make_ensemble({"one": factories.make_allocation(volumes=[mount])})
    )


def shared_volume(
    place: Place, level: Level, *, role: str = "deployer", read_only: bool = False
) -> Deployment:
    """Let a deployment mount alice's volume `shared`, and share it with a team in which bob has the role."""
    create_organisation(place.alice, "acme")
    create_team(place.alice, "acme/web")
    set_organisation_member(place.alice, "acme", place.bob, "member")
    set_team_member(place.alice, "acme/web", place.bob, get_role(role))
    deployment = mounting(place, "shared", read_only=read_only)
    deployment_advance(deployment.pk)
    place.volume(place.alice, "shared", allocation_id=deployment.allocations.get().pk)
    deployment.allocations.update(status="completed")
    set_deployment_team(deployment, get_visible_team(place.alice, "acme/web"), actor=place.alice, level=level)
    return deployment


def allowed(place: Place) -> list[str]:
    """Return what bob may do with the volume `shared`."""
    found = []
    for verb, more in (("info", {}), ("files", {"Files": "look"}), ("delete", {})):
        try:
            place.ask(place.bob, verb, Name="alice/shared", **more)
            found.append(verb)
        except Refusal as refusal:
            assert refusal.code in ("not_authorized", "not_found")
    return found


@pytest.mark.parametrize(
    ("level", "role", "read_only", "verbs"),
    [
        (Level.SEE, "deployer", False, ["info"]),
        (Level.USE, "deployer", False, ["info", "files"]),
        (Level.MANAGE, "deployer", False, ["info", "files", "delete"]),
        (Level.MANAGE, "viewer", False, ["info"]),
        (Level.MANAGE, "deployer", True, ["info"]),
    ],
)
def test_team_access_to_a_volume_depends_on_share_role_and_mount(
    place: Place, level: Level, role: str, read_only: bool, verbs: list[str]
) -> None:
    shared_volume(place, level, role=role, read_only=read_only)
    assert [item["Team"] for item in place.ask(place.bob, "list")["Volumes"]] == ["acme/web"]
    assert allowed(place) == verbs


@pytest.mark.parametrize("end", [{"team": None}, {"delete_wanted": True}])
def test_volume_access_ends_with_the_share_or_the_deployment(place: Place, end: dict[str, Any]) -> None:
    Deployment.objects.filter(pk=shared_volume(place, Level.MANAGE).pk).update(**end)
    assert place.names(place.bob) == []
    assert allowed(place) == []
    assert place.ask(place.alice, "info", Name="shared")["Team"] == ""


def test_a_volume_stays_while_a_deployment_waits_to_mount_it(place: Place) -> None:
    place.volume(place.alice, "data")
    place.volume(place.bob, "data")
    waiting = mounting(place, "data")
    (mount,) = place.ask(place.alice, "info", Name="data")["Mounts"]
    assert (mount["Allocation"], mount["Waits"]) == (f"{waiting.pk}_here.one", True)
    with pytest.raises(Refusal, match="is mounted by"):
        place.ask(place.alice, "delete", Name="data")
    assert place.ask(place.bob, "delete", Name="data")["OK"]
    Deployment.objects.filter(pk=waiting.pk).update(desired="stop")
    assert place.ask(place.alice, "delete", Name="data")["OK"]


def test_uploaded_files_stay_while_a_deployment_waits_with_them(place: Place) -> None:
    place.volume(place.alice, ".files")
    waiting = factories.submit_ensemble(
        place.node, place.alice, factories.make_ensemble({"one": factories.make_allocation()})
    )
    params = waiting.ensemble["V1"]["allocations"]["one"]["execution"]["params"]
    params["files"] = [{"path": "/www", "bundle": "0" * 64}]
    add_version_if_changed(
        Deployment.objects.get(pk=waiting.pk), deserialize_ensemble(waiting.ensemble), author=""
    )
    with pytest.raises(Refusal, match="is mounted by"):
        place.ask(place.alice, "delete", Name=".files")


def test_volume_mounted_by_an_unfinished_deployment_is_not_deleted(place: Place) -> None:
    place.volume(place.alice, "data")
    deployment = mounting(place, "data", read_only=True)
    deployment_advance(deployment.pk)
    (item,) = place.ask(place.alice, "list")["Volumes"]
    assert item["MountedBy"] == [f"{deployment.pk}_here.one"]
    with pytest.raises(Refusal, match="is mounted by"):
        place.ask(place.alice, "delete", Name="data")


def test_uploaded_files_stay_while_a_deployment_uses_them(place: Place) -> None:
    place.volume(place.alice, ".files")
    used = factories.submit_ensemble(
        place.node, place.alice, factories.make_ensemble({"one": factories.make_allocation()})
    )
    deployment_advance(used.pk)
    row = used.allocations.get()
    row.spec["execution"]["params"]["files"] = [{"path": "/www", "bundle": "0" * 64}]
    row.save()
    with pytest.raises(Refusal) as refusal:
        place.ask(place.alice, "delete", Name=".files")
    assert refusal.value.code == "volume_mounted"
    row.status = "completed"
    row.save()
    assert place.ask(place.alice, "delete", Name=".files")["OK"]


def test_volume_data_counts_towards_the_owners_quota(place: Place) -> None:
    place.volume(place.alice, "data", 3 * GIB)
    set_quota(place.alice, {"disk_bytes": 4 * GIB})
    assert sum_quota_usage([place.alice, place.bob])[place.alice.pk].disk_bytes == 3 * GIB
    (reason,) = list_quota_violations(place.alice, Demand((Resources(1, 1, 2 * GIB),)))
    assert "3 GiB used (3 GiB of it in volumes), 2 GiB wanted, 4 GiB allowed" in reason.message
    assert "./dms volumes list" in reason.hint
