"""The bids of a request are found by the number that the list gives and by the request's own id."""

from typing import Any

import pytest

from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from node.actors.invocation import invoke
from tests.support.deployments import factories
from tests.support.deployments.behaviors import BehaviorSite, site

__all__ = ["site"]
pytestmark = pytest.mark.django_db


def test_bid_request_is_found_by_number_or_by_id(site: BehaviorSite) -> None:
    deployment_advance(
        factories.submit_ensemble(
            site.node, site.alice, factories.make_ensemble({"one": factories.make_allocation()})
        ).pk
    )

    def ask(what: str, **payload: Any) -> dict[str, Any]:
        path = f"/dms/node/bids/{what}"
        return invoke(identity=site.admin, path=path, payload=payload, source="rest", node=site.node).wire()

    (request,) = ask("requests")["BidRequests"]
    listed = ask("list", BidRequestID=request["ID"])["Bids"]
    assert [bid["EnsembleNode"] for bid in listed] == ["here"]
    own = request["Request"]
    assert ask("list", BidRequestID=own["ID"])["Bids"] == listed
    assert ask("list", BidRequestID=own["ID"], Nonce=own["Nonce"])["Bids"] == listed
    for unknown in ({"BidRequestID": own["ID"], "Nonce": 99}, {"BidRequestID": "9" * 64}):
        with pytest.raises(Refusal) as refused:
            ask("list", **unknown)
        assert refused.value.code == "not_found"
