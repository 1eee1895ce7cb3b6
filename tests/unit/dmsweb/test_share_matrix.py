"""The access matrix of shares: every behavior and route against a deployment, its volume, its image and its address.

The owner tries everything. Whatever names one of these things, or shows it in its answer, needs a line in `SHARED`, and
is then tried by a stranger, at each level of a share, after a share was ended or left, and with a disabled account.
"""

import logging
import re
from collections.abc import Iterable
from typing import Any

import pytest

from capabilities.services import ensure_peer_identity
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Secret, VmImage
from deployments.rules.sharing import Level
from deployments.selectors import level_covers_behavior
from deployments.worker_interfaces import WORKER_INTERFACES
from node.actors.registry import REGISTRY
from node.models import Node, Volume
from node.volumes.person_keys import append_person_key
from tests.support.deployments import factories
from tests.support.node.messaging import Sender
from tests.support.rotation import rotate
from tests.support.web.access_matrix import roll_back_changes
from tests.support.web.share_matrix import NAME, Probe, ShareScene
from tests.unit.dmsweb.access import BEHAVIORS, ROUTES, SHARED
from tests.unit.dmsweb.share_probes import build_behavior_probes, build_route_probes

pytestmark = [pytest.mark.ci, pytest.mark.sqlite, pytest.mark.django_db(databases="__all__")]
RELATIONS = ("stranger", *Level, *(f"team-{level}" for level in Level), "ended", "left", "disabled")
# One test for all would come near its timeout on a slow machine.
SHARDS = 4


@pytest.fixture
def things(people: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> ShareScene:
    # The traceback of a refusal would cost more than its request.
    caplog.set_level(logging.ERROR, logger="django.request")
    for name in ("probe", "logs", "terminals"):
        monkeypatch.setattr(WORKER_INTERFACES, name, None, raising=False)
    return ShareScene(people)


@pytest.mark.release
@pytest.mark.parametrize("shard", range(SHARDS))
def test_each_relation_can_invoke_exactly_the_behaviors_in_the_share_matrix(
    things: ShareScene, shard: int
) -> None:
    probes = dict(sorted(build_behavior_probes(things).items())[shard::SHARDS])
    assert against_the_lines(things, probes) == {}, "say in SHARED who may"


@pytest.mark.release
@pytest.mark.parametrize("shard", range(SHARDS))
def test_each_relation_can_open_exactly_the_routes_in_the_share_matrix(
    things: ShareScene, shard: int
) -> None:
    probes = dict(sorted(build_route_probes(things).items())[shard::SHARDS])
    assert against_the_lines(things, probes) == {}, "say in SHARED who may"


def test_deploy_form_offers_a_shared_deployment_but_not_its_volume_or_secret(things: ShareScene) -> None:
    things.deployment.name = "awaited"
    things.deployment.save(update_fields=["name"])
    things.relate("manage")
    things.relate("team-manage")
    own_form, other_form = (
        things.clients[name][0].get("/deployments/new/").text for name in ("bob", "charlie")
    )
    assert NAME in own_form
    assert "bob/awaited" in other_form
    assert NAME not in other_form


def against_the_lines(things: ShareScene, every: dict[str, Probe]) -> dict[str, set[str]]:
    """Return who gets through with each probe whose line in `SHARED` says otherwise."""
    found = {key: {"owner"} if things.reaches("bob", probe) else set() for key, probe in every.items()}
    probes = {key: probe for key, probe in every.items() if probe.names or found[key]}
    for relation in RELATIONS:
        with roll_back_changes():
            things.relate(relation)
            for key, probe in probes.items():
                if things.reaches("charlie", probe):
                    found[key].add(str(relation))
    return {key: who for key, who in found.items() if who != set(SHARED.get(key, "").split())}


@pytest.mark.release
@pytest.mark.parametrize("unnamed", rotate([False, True], 1, others=pytest.mark.soak))
def test_remote_volume_follows_the_same_share_matrix(things: ShareScene, unnamed: bool) -> None:
    provider = ensure_peer_identity(Sender().did)
    there = Node.known.create(identity=provider, name="there", peer_id="there", site=provider.did)
    Volume.objects.update(node=there, stored_as=append_person_key(NAME, "0" * 16))
    Allocation.objects.update(node=there)
    if unnamed:
        # Only the provider knows that the allocation mounts it.
        Volume.objects.update(deployment_name=NAME, allocation_name="hello", destination="/data")
        Allocation.objects.update(spec=things.allocation.spec | {"volume": []})
    # The download form offers the secret, whose name would be taken for that of the volume.
    Secret.objects.all().delete()
    every = build_behavior_probes(things) | build_route_probes(things)
    probes = {key: probe for key, probe in every.items() if "volume" in key}
    # These forms suggest only named volumes, so they show an unnamed one to nobody.
    hidden = {f"volumes/{form}/": set() for form in ("new", "upload", "download")} if unnamed else {}
    assert against_the_lines(things, probes) == hidden


@pytest.mark.release
def test_a_team_learns_nothing_of_the_other_users_of_a_volume_or_an_image(things: ShareScene) -> None:
    node, bob = things.people.node, things.people.identity("bob")
    one = factories.make_allocation("service", volumes=[f"{NAME}:/unshared"])
    placed, waiting = (
        factories.submit_ensemble(
            node, bob, factories.make_ensemble({"unshared": one}, metadata={"name": f"unshared{number}"})
        )
        for number in (1, 2)
    )
    deployment_advance(placed.pk)
    spec = placed.allocations.get().spec | {"execution": {"type": "docker", "params": {"image": NAME}}}
    placed.allocations.update(executor="docker", spec=spec)
    things.relate("team-manage")
    probes = build_behavior_probes(things) | build_route_probes(things)
    hidden = re.compile(f"unshared|{placed.pk[:8]}|{waiting.pk[:8]}")

    def telling(who: str, keys: Iterable[str]) -> set[str]:
        return {
            key
            for key in keys
            if hidden.search(things.answer(who, probes[key])[0].content.decode(errors="replace"))
        }

    assert telling("charlie", SHARED.keys() & probes.keys()) == set()
    told = {"volumes/", "volumes/<int:pk>/", "/dms/node/image/delete"}
    told |= {f"/dms/node/volume/{verb}" for verb in ("list", "info", "delete")}
    assert telling("bob", told) == told
    assert things.answer("charlie", probes["/dms/node/volume/info"])[0].json()["Others"] == 2
    assert b"2 others" in things.answer("charlie", probes["/dms/node/volume/delete"])[0].content


@pytest.mark.parametrize("relation", ["stranger", "manage", "team-manage"])
def test_no_share_lets_anybody_delete_a_disk_image_of_its_owner(things: ShareScene, relation: str) -> None:
    row = VmImage.objects.create(owner=things.people.identity("bob"), name=NAME, url="https://a.example/d")
    things.relate(relation)
    probes = [
        Probe("POST", "/api/v1/dms/node/vm/image/delete", {"Name": name}, names=True, json=True)
        for name in (NAME, f"bob/{NAME}")
    ]
    for probe in (*probes, Probe("POST", f"/vm-images/{row.pk}/delete/", {}, names=True)):
        assert things.reaches("bob", probe) and not things.reaches("charlie", probe)


@pytest.mark.quick
def test_share_matrix_names_only_existing_behaviors_and_routes() -> None:
    assert SHARED.keys() - BEHAVIORS.keys() - ROUTES.keys() == set()
    assert {entry.path for entry in REGISTRY if entry.share} - SHARED.keys() == set()


def test_new_behavior_is_in_no_share_level_by_default() -> None:
    below = [f"{path}/new" for path in {entry.path for entry in REGISTRY if entry.share}]
    assert [
        path for path in ("/dms/node/new", *below) for level in Level if level_covers_behavior(level, path)
    ] == []
