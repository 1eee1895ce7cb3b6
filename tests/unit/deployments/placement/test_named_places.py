"""Work runs on the machine or site that a request names, and no other site can take over that name."""

from __future__ import annotations

import json
from typing import Any

import pytest

from capabilities.rules.refusal import Refusal
from deployments.spec.ensemble.document import serialize_ensemble
from deployments.submission.submitted_file import parse_submitted_file
from node.models import Peer
from node.peers.selectors.machines import MachineNames
from node.peers.services.peers import upsert_peer
from node.peers.services.remote_nodes import resolve_any_site_node
from tests.unit.deployments import world
from tests.unit.deployments.played_site import CHANGING, Provider
from tests.unit.node.other_site import Other

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


@pytest.fixture
def release() -> str:
    return CHANGING


def write_ensemble(kind: str = "service", node: dict[str, Any] | None = None, **root: Any) -> str:
    nodes = {"n": {"allocations": ["one"], **(node or {})}}
    return json.dumps(
        {"version": "V1", "allocations": {"one": world.allocation(kind)}, "nodes": nodes} | root
    )


def add_second_machine(there: Provider) -> str:
    second = Other()
    peers = {there.peer_id: there.other.did, second.actor.host: second.did}
    upsert_peer(there.other.record(peers=peers), Peer.Via.JOINED)
    return second.actor.host


def test_names_in_the_file_become_ids(here, there):
    text = write_ensemble(node={"peer": here.node.name}, exclude_peers=[there.other.name, "joins-later"])
    submitted = parse_submitted_file(text)
    ensemble = submitted.parsed.require_ensemble()
    assert ensemble.nodes["n"].peer == here.node.peer_id
    assert ensemble.exclude_peers == (there.peer_id, "joins-later")
    assert here.node.peer_id in submitted.text


def test_on_overrides_the_file_in_each_of_its_forms(here, there):
    text = write_ensemble(node={"peer": there.peer_id}, site=there.other.did)
    canonical = serialize_ensemble(parse_submitted_file(text).parsed.require_ensemble())
    for form in (text, json.loads(text), canonical):
        ensemble = parse_submitted_file(form, on=here.node.name).parsed.require_ensemble()
        assert (ensemble.nodes["n"].peer, ensemble.site) == (here.node.peer_id, "")


def test_each_listed_name_means_its_machine(here, there):
    add_second_machine(there)
    resolve_any_site_node(there.peer_id)
    for name in (here.node.name, "twin", "twin", "", here.node.peer_id, there.other.did):
        upsert_peer(Other(name=name).record(), Peer.Via.HELLO)
    names = MachineNames()
    for peer in Peer.objects.all():
        for peer_id in peer.record["peers"]:
            name = names.format_name(peer, peer_id)
            assert names.require_place(name).peer_ids == (peer_id,)
            assert resolve_any_site_node(name).peer_id == peer_id
    assert names.require_place(here.node.name).id == here.node.peer_id


def test_a_name_of_two_sites_is_refused_with_the_choices(here, there):
    stranger = Other(name=there.other.name)
    upsert_peer(stranger.record(), Peer.Via.HELLO)
    for resolve in (resolve_any_site_node, lambda name: parse_submitted_file(write_ensemble(), on=name)):
        with pytest.raises(Refusal) as caught:
            resolve(stranger.name)
        assert set(caught.value.members["choices"]) == {there.peer_id, stranger.actor.host}
