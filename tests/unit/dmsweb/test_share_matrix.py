"""The access matrix of shares: every behavior and route against a deployment, its volume, its image and its address.

The owner tries everything. Whatever names one of these things, or shows it in its answer, needs a line in `SHARED`, and
is then tried by a stranger, at each level of a share, after a share was ended or left, and with a disabled account.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

import pytest
from django.test import Client
from django.utils import timezone

from capabilities.models import AuditEntry
from capabilities.services import ensure_peer_identity
from deployments.access.open.visits import ensure_web_address
from deployments.access.worker_interfaces import WORKER_INTERFACES
from deployments.engine.advance import deployment_advance
from deployments.models import (
    Allocation,
    Bid,
    BidRequest,
    DeploymentEvent,
    Schedule,
    Secret,
    Transfer,
    VmImage,
)
from deployments.rules.sharing import Level
from dmsweb.accounts.models import User
from dmsweb.accounts.services import set_user_active
from dmsweb.accounts.token.services import create_api_token
from node.actors import invocation
from node.actors.registry import REGISTRY
from node.models import Image, Node, Volume
from node.volume.person_keys import append_person_key
from node.volume.services import record_volume_mount
from tests.support.deployments import factories
from tests.support.node.messaging import Sender
from tests.unit.dmsweb.access import BEHAVIORS, BODIES, ROUTES, SHARED
from tests.unit.dmsweb.test_access_matrix import AccessScene, build_path, list_routes, roll_back_changes

pytestmark = [pytest.mark.slow, pytest.mark.sqlite, pytest.mark.django_db(databases="__all__")]
# The name of the deployment, and of its volume, its image, its address and a secret.
NAME = "marker"
TEAM = "lab/team"
RELATIONS = ("stranger", *Level, *(f"team-{level}" for level in Level), "ended", "left", "disabled")
# Members of requests that can name the things of the scene.
NAMING = {"ID", "EnsembleID", "AllocName", "ExecutionID", "Deployment", "Name"}
# Each route is tried in each relation, so several of pytest's processes share these requests.
SHARDS = 4


@dataclass(frozen=True)
class Probe:
    """A request. `names`: it names something of the scene; otherwise it may show it."""

    method: str
    path: str
    body: dict[str, Any]
    names: bool
    json: bool = False


class ShareScene:
    """Bob's deployment with all that belongs to it, and charlie, a deployer in bob's team."""

    def __init__(self, people: Any) -> None:
        self.people = people
        self.ask("alice", "/dms/organisation/new", Name="lab")
        self.ask("alice", "/dms/team/new", Name=TEAM)
        for name in ("bob", "charlie"):
            self.ask("alice", "/dms/organisation/member", Organisation="lab", User=name)
            self.ask("alice", "/dms/team/member", Team=TEAM, User=name, Role="deployer")
        bob, node = people.identity("bob"), people.node
        one = factories.make_allocation("service", volumes=[f"{NAME}:/data"])
        self.deployment = factories.submit_ensemble(
            node, bob, factories.make_ensemble({"hello": one}, metadata={"name": NAME})
        )
        deployment_advance(self.deployment.pk)
        Allocation.objects.update(status="running", execution_id="x-1", executor="vm")
        self.allocation = Allocation.objects.get()
        volume = record_volume_mount(
            node, owner=bob, folder="f", name=NAME, now=timezone.now(), allocation_id=self.allocation.pk
        )
        named = {"names": [f"{NAME}:latest"], "label": f"{NAME}:latest", "image_id": f"sha256:{1:064x}"}
        image = Image.objects.create(
            node=node, owner=bob, brought=True, pulled_for=self.deployment.pk, **named
        )
        # Requests name it by the same member as a volume.
        Transfer.objects.create(pk=volume.pk, owner=bob, target=node, name=NAME, state="cancelled")
        times = {"when": "08:00-18:00", "next_at": timezone.now(), "reckoned_at": timezone.now()}
        keys = {
            "schedules": Schedule.objects.create(owner=bob, name=NAME, service=self.deployment, **times).pk,
            "transfers": str(volume.pk),
            "volumes": str(volume.pk),
            "images": str(image.pk),
            "events": str(DeploymentEvent.objects.filter(deployment=self.deployment).latest("pk").pk),
            "bid-requests": str(BidRequest.objects.get(deployment=self.deployment).pk),
            "bids": str(Bid.objects.get(request__deployment=self.deployment).pk),
            "versions": str(self.deployment.version_id),
            "open": ensure_web_address(self.allocation, 1).name,
        }
        self.scene = AccessScene(self.deployment, "0" * 8 + "-0000" * 3 + "-" + "0" * 12, keys=keys)
        self.ask("bob", "/dms/node/deployment/secret/set", Name=NAME, Secret="value")
        self.clients = {name: self._clients(getattr(people, name)) for name in ("bob", "charlie")}

    def _clients(self, user: User) -> tuple[Client, Client]:
        return self.people.client(user.username), Client(
            headers={"authorization": f"Bearer {create_api_token(user, 'matrix')}"}
        )

    def ask(self, who: str, path: str, **payload: str) -> None:
        invocation.invoke(identity=self.people.identity(who), path=path, payload=payload, source="rest")

    def share(self, name: str, level: str = "") -> None:
        more = {"Level": level} if level else {}
        self.ask("bob", "/dms/node/deployment/share", ID=self.deployment.pk, With=name, **more)

    def relate(self, relation: str) -> None:
        """Make charlie what the relation says."""
        if relation in ("ended", "disabled"):
            for name in ("charlie", TEAM):
                self.share(name, "manage")
                if relation == "ended":
                    self.share(name)
            if relation == "disabled":
                set_user_active(User.objects.get(username="charlie"), active=False)
        elif relation == "left":
            self.share("charlie", "manage")
            self.ask("charlie", "/dms/node/deployment/share/leave", ID=self.deployment.pk)
        elif relation != "stranger":
            self.share(TEAM if "-" in relation else "charlie", relation.removeprefix("team-"))

    def answer(self, who: str, probe: Probe) -> tuple[Any, bool]:
        """Return the answer to the person's probe, and whether the audit log has a refusal of it."""
        client = self.clients[who][probe.path.startswith("/api/")]
        cookies, before = copy.deepcopy(client.cookies), AuditEntry.objects.count()
        with roll_back_changes():
            kind = {"content_type": "application/json"} if probe.json else {}
            answer = getattr(client, probe.method.lower())(probe.path, probe.body, **kind)
            told = AuditEntry.objects.order_by("pk")[before:]
            refused = any(entry.reason.startswith(("not_authorized", "not_found")) for entry in told)
        client.cookies = cookies
        return answer, refused

    def reaches(self, who: str, probe: Probe) -> bool:
        """Say whether the person gets through to what the probe names, or sees something of the scene."""
        answer, refused = self.answer(who, probe)
        if not probe.names:
            return NAME.encode() in answer.content or self.deployment.pk[:8].encode() in answer.content
        to_login = answer.get("Location", "").startswith("/login/")
        return not (refused or to_login or answer.status_code in (401, 403, 404))


def behavior_probes(things: ShareScene) -> dict[str, Probe]:
    """Return a request for each behavior that a deployer may invoke, made from the members that it declares."""
    key, allocation = things.deployment.pk, things.allocation.pk
    values = {
        "ID": key,
        "EnsembleID": key,
        "Deployment": key,
        "AllocName": allocation,
        "ExecutionID": allocation,
    }
    values |= {"Name": NAME, "Owner": "bob"}
    required = {"Epoch": 0, "Port": 1, "Files": "look", "To": "bob", "Ensemble": "x"}
    required |= {
        "Service": "hello",
        "Replicas": {"hello": 2},
        "Limits": {"RAMBytes": 1 << 30},
        "Key": "dms_0",
        "PublicKey": "x",
        "Client": "x",
        "Host": "x",
    }
    found = {}
    for entry in REGISTRY:
        if "d" in BEHAVIORS.get(entry.path, ""):
            members = {field.alias or name: field for name, field in entry.request.model_fields.items()}
            body = {name: value for name, value in values.items() if name in members}
            if "ID" in members and "/volume/" in entry.path:
                body["ID"] = int(things.scene.keys["volumes"])
            body |= {
                name: required[name] for name in required.keys() & members if members[name].is_required()
            }
            found[entry.path] = Probe(
                "POST", f"/api/v1{entry.path}", body, bool(NAMING & body.keys()), json=True
            )
    return found


def route_probes(things: ShareScene) -> dict[str, Probe]:
    """Return a request for each route that a deployer may use, or that names the deployment."""
    found = {}
    for key, (method, _) in list_routes().items():
        route = key.removeprefix(f"{method}:")
        kind = route.removeprefix("api/v1/").split("/")[0]
        names = "<" in route and kind in ("deployments", "allocations", *things.scene.keys)
        if names or (
            method == "GET" and "d" in ROUTES[key] and not route.startswith(("account/2fa", "api/schema"))
        ):
            path = build_path(things.scene, route).replace("/alice/", "/bob/")
            rest = route.startswith("api/") and method != "GET"
            body = BODIES.get(key, {}) | ({} if rest else {"with": "alice", "to": "bob"})
            found[key] = Probe(method, path, body, names, json=rest)
    return found


@pytest.fixture
def things(people: Any, monkeypatch: pytest.MonkeyPatch) -> ShareScene:
    for name in ("probe", "logs", "terminals"):
        monkeypatch.setattr(WORKER_INTERFACES, name, None, raising=False)
    return ShareScene(people)


def test_each_relation_can_invoke_exactly_the_behaviors_in_the_share_matrix(things: ShareScene) -> None:
    assert against_the_lines(things, behavior_probes(things)) == {}, "say in SHARED who may"


@pytest.mark.long
@pytest.mark.parametrize("shard", range(SHARDS))
def test_each_relation_can_open_exactly_the_routes_in_the_share_matrix(
    things: ShareScene, shard: int
) -> None:
    probes = dict(sorted(route_probes(things).items())[shard::SHARDS])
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


@pytest.mark.parametrize("unnamed", [False, pytest.param(True, marks=pytest.mark.long)])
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
    every = behavior_probes(things) | route_probes(things)
    probes = {key: probe for key, probe in every.items() if "volume" in key}
    # These forms suggest only named volumes, so they show an unnamed one to nobody.
    hidden = {f"volumes/{form}/": set() for form in ("new", "upload", "download")} if unnamed else {}
    assert against_the_lines(things, probes) == hidden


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
    probes = behavior_probes(things) | route_probes(things)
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
    assert [path for path in ("/dms/node/new", *below) for level in Level if level.covers(path)] == []
