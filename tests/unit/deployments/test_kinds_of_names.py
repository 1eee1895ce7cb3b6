"""Every model with a name follows the one rule for names, or is listed here with the reason why it needs none."""

from types import SimpleNamespace

import pytest
from django.apps import apps
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.arrays.selectors import get_array
from deployments.backups.selectors import list_snapshots_by_name
from deployments.chains.selectors import get_predecessor
from deployments.containers.selectors import get_running_container
from deployments.costs.selectors import require_known_site
from deployments.datasets.selectors import get_mountable_dataset
from deployments.images.services import find_disk_image
from deployments.models import Array
from deployments.schedules.selectors import get_schedule
from deployments.selectors import deployment_get
from deployments.volumes.behaviors import resolve_requested_volume
from deployments.volumes.messages import VolumeInfoRequest
from dmsweb.cli.backups.volumes import restore
from dmsweb.cli.common import signing
from dmsweb.cli.common.session import Session
from dmsweb.client import Client
from node.actors.invocation import invoke
from node.actors.registry import Call
from node.models import Node, Peer, Snapshot, Volume
from node.peers.behaviors.outgoing import require_known_peer
from node.peers.services import sending
from node.peers.services.remote_nodes import resolve_any_site_node
from tests.support.deployments import factories
from tests.support.deployments.references import NAME, Datasets, DiskImages
from tests.support.deployments.scene import make_service

pytestmark = pytest.mark.ci

JOB = factories.make_ensemble({"job": make_service() | {"type": "task"}})


def add_deployment(scene, person, **fields):
    ensemble = factories.make_ensemble({"web": make_service()}, **fields)
    scene.key = scene.ask("new", person, Name=NAME, Ensemble=ensemble)["EnsembleID"]
    scene.work()


def add_array(scene, person):
    scene.ask("array/new", person, Name=NAME, Ensemble=JOB, Indices="0")


def add_schedule(scene, person):
    scene.ask("schedule/set", person, Name=NAME, Ensemble=JOB, When="0 3 * * *")


def add_volume(scene, person):
    Volume.objects.create(node=scene.node, owner=person, folder=person.name, name=NAME)


def add_backup(scene, person):
    Snapshot.objects.create(restic_id=person.name, owner=person, name=NAME)


def add_predecessor(scene, person):
    (add_array if person == scene.bob else add_deployment)(scene, person)


def make_call(person):
    return Call(invoker=person, node=Node.objects.get(), now=timezone.now())


# For each kind: how a person gets one, and how a person looks it up.
OWNED = {
    "Allocation": (add_deployment, lambda person, key: get_running_container(make_call(person), key)),
    "Array": (add_array, get_array),
    "Dataset": (Datasets().add, get_mountable_dataset),
    "Deployment": (add_deployment, deployment_get),
    "Schedule": (add_schedule, lambda person, key: get_schedule(person, key, "")),
    "Snapshot": (add_backup, lambda person, key: list_snapshots_by_name(person, key).get()),
    "VmImage": (DiskImages().add, find_disk_image),
    "Volume": (
        add_volume,
        lambda person, key: resolve_requested_volume(make_call(person), VolumeInfoRequest(name=key)),
    ),
    "Wait": (add_predecessor, get_predecessor),
}
UNIQUE = ("Context", "Group", "Node", "Organisation", "Role", "WebAddress")
OTHERS = {
    "Teams own them, too. test_references.py holds them to the rule.": "Secret",
    "It has no owner, and is tested below.": "Peer",
    "A person is found by the name of their account, which is unique.": "Identity",
    "It counts within its person, organisation, deployment or node.": "Channel Team SubnetClient ForeignContainer",
    "The name is a label, and nobody finds it by that.": """
        AllocationTombstone ApiToken Charge Computer DeviceLogin PeriodicTask Permission PersonInvitation ServiceToken
        SocialApp StoredFile Transfer
    """,
}


def test_every_model_with_a_name_is_listed():
    names = {
        model.__name__: field
        for model in apps.get_models()
        for field in model._meta.fields
        if field.name == "name"
    }
    assert sorted(names) == sorted([*OWNED, *UNIQUE, *" ".join(OTHERS.values()).split()])
    assert all(names[model].unique for model in UNIQUE)


@pytest.mark.parametrize("kind", OWNED)
def test_name_resolves_to_the_callers_own_object_or_the_only_match(scene, kind):
    add, find = OWNED[kind]
    add(scene, scene.alice)
    assert find(scene.root, NAME).owner == scene.alice
    add(scene, scene.bob)
    with pytest.raises(Refusal, match=f"are called {NAME}: alice/{NAME}, bob/{NAME}"):
        find(scene.root, NAME)
    add(scene, scene.root)
    assert find(scene.root, NAME).owner == scene.root
    assert find(scene.root, f"bob/{NAME}").owner == scene.bob
    assert find(scene.root, f"{scene.alice.did}/{NAME}").owner == scene.alice


@pytest.mark.parametrize(
    ("kind", "path", "field"),
    [
        ("Array", "/dms/node/deployment/array/delete", "ID"),
        ("Dataset", "/dms/node/volume/dataset/withdraw", "Name"),
        ("Deployment", "/dms/node/deployment/delete", "ID"),
        ("Schedule", "/dms/node/deployment/schedule/delete", "ID"),
        ("VmImage", "/dms/node/vm/image/delete", "Name"),
        ("Volume", "/dms/node/volume/delete", "Name"),
    ],
)
@pytest.mark.parametrize("source", ["cli", "rest"])
def test_bare_name_deletes_nothing_of_another_person(scene, kind, path, field, source):
    add, find = OWNED[kind]
    add(scene, scene.alice)
    with pytest.raises(Refusal) as caught:
        invoke(identity=scene.root, path=path, payload={field: NAME}, source=source)
    assert caught.value.hint == f"if you mean theirs, write alice/{NAME}"
    assert find(scene.root, NAME).owner == scene.alice


@pytest.mark.parametrize("kind", ["Array", "Deployment"])
def test_python_api_neither_stops_nor_deletes_what_a_bare_name_has_found(scene, kind):
    add, find = OWNED[kind]
    add(scene, scene.alice)
    key = find(scene.root, NAME).pk
    client = Client.__new__(Client)
    client._session = SimpleNamespace(
        copy_for_selection=lambda: client._session,
        deployment=lambda name: {"id": key},
        call=lambda path, payload, **_: invoke(
            identity=scene.root, path=path, payload=payload, source="rest"
        ).model_dump(mode="json", by_alias=True),
    )
    with pytest.raises(Refusal, match="this one belongs to alice"):
        (client.get_array if kind == "Array" else client.get)(NAME).delete(stop=True)


def test_bare_name_replaces_no_volume_of_another_person(scene):
    add_volume(scene, scene.alice)
    payload = {"Name": NAME, "As": "other", "Replace": True}
    with pytest.raises(Refusal, match="this one belongs to alice"):
        invoke(identity=scene.root, path="/dms/node/volume/copy", payload=payload, source="cli")


@pytest.mark.parametrize(
    ("words", "is_refused"),
    [
        (f"{NAME} --replace", True),
        (f"{NAME} --replace --file notes", True),
        (f"alice/{NAME} --replace", False),
        (f"{NAME} --replace --backup 7", False),
        (f"{NAME} --as spare", False),
    ],
)
def test_bare_name_restores_over_no_volume_of_another_person(scene, monkeypatch, words, is_refused):
    monkeypatch.setattr(Session, "call", lambda _, path, payload: scene.ask(path, scene.root, **payload))
    Snapshot.objects.create(pk=7, restic_id="alice", owner=scene.alice, name=NAME)
    with pytest.raises(Refusal) as caught:
        restore.main(words.split(), standalone_mode=False, obj=Session(yes=True))
    # A restore that is allowed gets as far as the repository, which this site lacks.
    assert caught.value.code == ("owner_needed" if is_refused else "no_repository")


def test_own_schedule_without_a_run_does_not_mean_somebody_elses_work(scene):
    add_deployment(scene, scene.alice)
    add_schedule(scene, scene.root)
    with pytest.raises(Refusal) as caught:
        get_predecessor(scene.root, NAME)
    assert caught.value.code == "not_found"


def test_pausing_hours_by_a_name_shared_by_two_deployments_is_ambiguous(scene):
    for _ in range(2):
        add_deployment(scene, scene.alice, hours="Mon-Fri 08:00-18:00")
    assert scene.refusal("schedule/pause", ID=NAME).code == "ambiguous"


def test_prefix_of_two_array_ids_is_ambiguous(scene):
    for key in ("12345678a", "12345678b"):
        Array.objects.create(id=key, owner=scene.alice, orchestrator=scene.node, total=1, ensemble={})
    with pytest.raises(Refusal, match="12345678a, 12345678b"):
        get_array(scene.alice, "12345678")


def find_signing_destination(text):
    session = SimpleNamespace(
        get=lambda path, name: {"items": list(Peer.objects.filter(name=name).values("did"))}
    )
    return signing.resolve_destination(session, text)


@pytest.mark.parametrize(
    "find",
    [require_known_peer, require_known_site, sending.resolve_peer_destination, find_signing_destination],
)
def test_name_of_two_sites_is_ambiguous(scene, find):
    for person in (scene.alice, scene.bob):
        Peer.objects.create(did=person.did, name=NAME)
    with pytest.raises(Refusal, match="several known sites"):
        find(NAME)


def test_name_of_a_lent_machine_does_not_hide_an_id(scene):
    Node.objects.filter(pk=factories.make_node().pk).update(site="did:key:other", name=scene.node.peer_id)
    assert resolve_any_site_node(scene.node.peer_id) == scene.node
