"""Sites of earlier releases are not asked for what they do not know, and refuse it if they are."""

from __future__ import annotations

import pytest
from django.utils import timezone

from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from deployments.placement.bids.rules.request import RequestedEnsemble, RequestedNode
from deployments.placement.bids.services import rounds
from node.models import Peer
from tests.support.deployments import factories
from tests.support.deployments.factories import parse_or_refuse


def requested(**execution: object) -> RequestedEnsemble:
    allocation = factories.make_allocation("service")
    allocation["execution"] |= execution
    return RequestedEnsemble.from_ensemble(parse_or_refuse(factories.make_ensemble({"one": allocation}))[0])


def site(version: str, *, greeted: bool = True) -> Peer:
    did = encode_did_key(PrivateKey.generate().public)
    return Peer.objects.create(
        did=did, name=did[-8:], version=version, greeted_at=timezone.now() if greeted else None
    )


@pytest.mark.django_db
def test_site_is_asked_only_for_features_that_its_release_supports(monkeypatch: pytest.MonkeyPatch) -> None:
    factories.make_node()
    monkeypatch.setattr(rounds, "has_portable_delegation", lambda *_: True)
    old, present, new = site(""), site("0.2.0"), site("", greeted=False)
    every = {old.did, present.did, new.did}
    assert set(rounds.select_sites_for_bids(requested())[0]) == every
    asked, silent = rounds.select_sites_for_bids(requested(pull_policy="always"))
    # A site that has not answered a hello yet may run any release: it refuses what it does not know.
    assert set(asked) == every - {old.did}
    assert silent == {
        old.did: "it runs an earlier release, and pull_policy needs release 0.2.0; its owner must upgrade it"
    }


def test_unknown_feature_is_parsed_as_an_allowance_that_is_not_granted() -> None:
    document = requested(registry_login={"username": "me", "password": "secret"}).document("x", 1)
    node = document["Request"][0]["V1"]
    assert node["Allowances"] == ["registry_login"]
    assert RequestedNode.parse(node).later_features == {"registry_login"}
    later = RequestedNode.parse(node | {"Allowances": ["of_a_later_release"]})
    assert [name for name, _ in later.allowances] == ["of_a_later_release"]
