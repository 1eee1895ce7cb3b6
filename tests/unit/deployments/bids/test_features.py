"""Work names the features that it needs, and a site declines those that it does not know."""

from typing import Any

import pytest

from deployments.bids.rules.request import RequestedEnsemble, RequestedNode
from deployments.bids.rules.signed import sign_refusal
from deployments.models import Bid
from deployments.rules.confinement import explain_missing_allowances
from deployments.rules.reasons import build_reason_line
from tests.support.deployments import factories
from tests.support.deployments.factories import parse_or_refuse
from tests.support.deployments.fake_provider import FakeProvider, collect_bids, submit_deployment
from tests.support.node.messaging import LocalSite


def requested(**execution: object) -> RequestedEnsemble:
    allocation = factories.make_allocation("service")
    allocation["execution"] |= execution
    return RequestedEnsemble.from_ensemble(parse_or_refuse(factories.make_ensemble({"one": allocation}))[0])


def test_unknown_feature_is_parsed_as_an_allowance_that_is_not_granted() -> None:
    document = requested(registry_login={"username": "me", "password": "secret"}).document("x", 1)
    node = document["Request"][0]["V1"]
    assert node["Allowances"] == ["registry_login"]
    assert RequestedNode.parse(node).features == {"registry_login"}
    later = RequestedNode.parse(node | {"Allowances": ["of_a_later_release"]})
    assert [name for name, _ in later.allowances] == ["of_a_later_release"]


@pytest.mark.django_db(transaction=True, databases=["default", "nonces"])
def test_owner_reads_which_feature_a_site_lacks(here: LocalSite, there: FakeProvider) -> None:
    def decline(asked: dict[str, Any]) -> list[dict[str, Any]]:
        needed = [(name, "nodes.n") for name in ("python", "privileged")]
        return [
            sign_refusal(
                there.other.key,
                ensemble_id=asked["ID"],
                ensemble_node="n",
                nonce=asked["Nonce"],
                peer=there.peer_id,
                did=there.other.did,
                location={},
                reasons=[
                    build_reason_line(reason, subject="n", peer="there")
                    for reason in explain_missing_allowances(needed, ())
                ],
            )
        ]

    there.bids = decline
    collect_bids(submit_deployment(here))
    feature, allowance = Bid.objects.get(node__site=there.other.did).reasons
    assert feature["message"] == "the release of there lacks the feature python"
    assert feature["hint"] == "ask the owner of there to upgrade it"
    assert allowance["check"] == "confinement.privileged"
