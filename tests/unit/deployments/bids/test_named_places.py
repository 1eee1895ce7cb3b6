"""Work runs on the machine or site that a request names, and no other site can take over that name."""

import json
from typing import Any

import pytest

from capabilities.rules.refusal import Refusal
from deployments.bids.services.rounds import record_site_bids
from deployments.engine.advance import deployment_advance
from deployments.ensemble.document import serialize_ensemble
from deployments.models import AcceptedSite, Array, Deployment, Schedule
from deployments.submission.submitted_file import parse_submitted_file
from node.actors.invocation import invoke
from node.models import Peer
from node.peers.selectors.machines import MachineNames
from node.peers.services.peers import upsert_peer
from node.peers.services.remote_nodes import resolve_any_site_node
from tests.support.deployments import factories
from tests.support.deployments.fake_provider import (
    FakeProvider,
    collect_bids,
    offer_capacity,
    step_parts,
)
from tests.support.node.fake_site import FakeSite
from tests.support.node.messaging import LocalSite

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


def write_ensemble(kind: str = "service", node: dict[str, Any] | None = None, **root: Any) -> str:
    nodes = {"n": {"allocations": ["one"], **(node or {})}}
    return json.dumps(
        {"version": "V1", "allocations": {"one": factories.make_allocation(kind)}, "nodes": nodes} | root
    )


def call(here: LocalSite, path: str, **payload: Any) -> Any:
    return invoke(identity=here.root, path=f"/dms/node/{path}", payload=payload, source="rest").wire()


def add_second_machine(there: FakeProvider) -> str:
    second = FakeSite()
    peers = {there.peer_id: there.other.did, second.actor.host: second.did}
    upsert_peer(there.other.record(peers=peers), Peer.Via.JOINED)
    return second.actor.host


def test_machine_names_in_the_file_are_resolved_to_ids(here, there):
    text = write_ensemble(node={"peer": here.node.name}, exclude_peers=[there.other.name, "joins-later"])
    submitted = parse_submitted_file(text)
    ensemble = submitted.parsed.require_ensemble()
    assert ensemble.nodes["n"].peer == here.node.peer_id
    assert ensemble.exclude_peers == (there.peer_id, "joins-later")
    assert here.node.peer_id in submitted.text


def test_on_option_overrides_the_file_in_each_of_its_forms(here, there):
    text = write_ensemble(node={"peer": there.peer_id}, site=there.other.did)
    canonical = serialize_ensemble(parse_submitted_file(text).parsed.require_ensemble())
    for form in (text, json.loads(text), canonical):
        ensemble = parse_submitted_file(form, on=here.node.name).parsed.require_ensemble()
        assert (ensemble.nodes["n"].peer, ensemble.site) == (here.node.peer_id, "")


def test_each_listed_name_resolves_to_its_machine(here, there):
    add_second_machine(there)
    resolve_any_site_node(there.peer_id)
    for name in (here.node.name, "twin", "twin", "", here.node.peer_id, there.other.did):
        upsert_peer(FakeSite(name=name).record(), Peer.Via.HELLO)
    names = MachineNames()
    for peer in Peer.objects.all():
        for peer_id in peer.record["peers"]:
            name = names.format_name(peer, peer_id)
            assert names.require_place(name).peer_ids == (peer_id,)
            assert resolve_any_site_node(name).peer_id == peer_id
    assert names.require_place(here.node.name).id == here.node.peer_id


def test_a_name_of_two_sites_is_refused_with_the_choices(here, there):
    stranger = FakeSite(name=there.other.name)
    upsert_peer(stranger.record(), Peer.Via.HELLO)
    for resolve in (resolve_any_site_node, lambda name: parse_submitted_file(write_ensemble(), on=name)):
        with pytest.raises(Refusal) as caught:
            resolve(stranger.name)
        assert set(caught.value.members["choices"]) == {there.peer_id, stranger.actor.host}


@pytest.mark.parametrize("machines", [1, 2])
def test_work_goes_to_the_named_site_although_this_one_has_capacity(here, there, machines):
    offer_capacity(here)
    if machines == 2:
        add_second_machine(there)
    request = {"Ensemble": write_ensemble(), "On": there.other.name}
    assert [place["peer_id"] for place in call(here, "deployment/plan", **request)["placements"]] == [
        there.peer_id
    ]
    deployment = Deployment.objects.get(pk=call(here, "deployment/new", **request)["EnsembleID"])
    deployment_advance(deployment.pk)
    bid_request = collect_bids(deployment)
    deployment_advance(deployment.pk)
    step_parts(deployment)
    assert deployment.allocations.get().node.peer_id == there.peer_id
    assert there.committed and '"site"' not in json.dumps(there.committed), (
        "earlier releases refuse the field"
    )
    if machines == 2:
        stranger = upsert_peer(FakeSite(name="stranger").record(), Peer.Via.HELLO)
        record_site_bids(bid_request, stranger, {"Bids": []})
        bid_request.refresh_from_db()
        assert "tied to another site" in bid_request.unanswered[stranger.did]


def test_arrays_and_schedules_store_the_id(here, there):
    request = {"Ensemble": write_ensemble("task"), "On": there.other.name}
    call(here, "deployment/array/new", Grid=["RATE=1,2"], Name="grid", **request)
    call(here, "deployment/schedule/set", When="@daily", Name="daily", **request)
    for row in (Array.objects.get(), Schedule.objects.get()):
        assert row.ensemble["V1"]["nodes"]["n"]["peer"] == there.peer_id


@pytest.mark.parametrize("path", ["new", "plan", "price", "update/plan"])
def test_an_unknown_name_is_refused_with_the_known_ones(here, there, path):
    with pytest.raises(Refusal, match="no machine or site is called 'typo'") as caught:
        call(here, f"deployment/{path}", Ensemble=write_ensemble(), On="typo")
    assert there.other.name in caught.value.hint and not Deployment.objects.exists()


def test_a_version_cannot_name_a_site_and_keep_running_elsewhere(here, there):
    offer_capacity(here)
    add_second_machine(there)
    key = call(here, "deployment/new", Ensemble=write_ensemble(), On=here.node.name)["EnsembleID"]
    deployment_advance(key)
    with pytest.raises(Refusal, match="not at the chosen site"):
        call(here, "deployment/update", EnsembleID=key, Ensemble=write_ensemble(), On=there.other.name)


def test_site_named_like_another_sites_did_does_not_get_its_consent(here, there):
    upsert_peer(FakeSite(name=there.other.did).record(), Peer.Via.HELLO)
    call(here, "deployment/consent/accept", Site=there.other.did)
    assert AcceptedSite.objects.get().site == there.other.did


def test_site_commands_take_the_listed_name_of_a_machine(here, there):
    add_second_machine(there)
    [machine] = call(here, "deployment/plan/machines")["Sites"][1]["Machines"]
    assert machine["Name"] != there.other.name
    for path in ("peers/block", "peers/unblock", "peers/end"):
        assert call(here, path, DID=machine["Name"])["DID"] == there.other.did


@pytest.mark.parametrize("machines", [1, 2])
def test_template_update_keeps_the_chosen_machine_or_site(here, there, machines):
    if machines == 2:
        add_second_machine(there)
    text = call(here, "deployment/plan/template", Name="workspace", On=there.other.name)["Ensemble"]
    assert (there.peer_id if machines == 1 else there.other.did) in text
    call(here, "deployment/new", Ensemble=text)
    assert call(here, "deployment/plan/template", Name="workspace", Update=True)["Ensemble"] == text
