"""The node's preferences take part in bidding: a deployment fails with their reasons, and a plan says the same."""

import pytest

from deployments.engine.advance import deployment_advance
from deployments.models import Bid
from deployments.plans.plan import plan_placement
from tests.support.deployments.factories import (
    make_allocation,
    make_ensemble,
    make_node,
    make_owner,
    submit_ensemble,
)

pytestmark = pytest.mark.django_db


def test_deployment_refused_by_preferences_lists_every_reason() -> None:
    node, owner = make_node(), make_owner()
    node.preferences = {
        "executors": ["docker"],
        "owner_share": 10.0,
        "min_price": {"amount": "1", "currency": "EUR"},
        "owners": {"allow": [], "deny": [owner.did]},
    }
    node.save()
    tree = make_ensemble({"one": make_allocation()}, metadata={"price": "0.5 EUR"})
    expected = {f"preferences.{name}" for name in ("executors", "owner_share", "min_price", "owners")}
    assert {
        line["check"] for line in plan_placement(owner=owner, node=node, ensemble=tree).reasons
    } == expected
    deployment = submit_ensemble(node, owner, tree)
    deployment_advance(deployment.pk)
    (bid,) = Bid.objects.filter(request__deployment=deployment, request__round=1)
    assert {line["check"] for line in bid.reasons} == expected
    price = next(line for line in bid.reasons if line["check"] == "preferences.min_price")
    assert (price["needed"], price["available"]) == ("1 EUR", "0.5 EUR")


def test_deployment_that_matches_the_preferences_is_placeable() -> None:
    node, owner = make_node(), make_owner()
    node.preferences = {
        "executors": ["process"],
        "owner_share": 60.0,
        "min_price": {"amount": "1", "currency": "EUR"},
        "owners": {"allow": [owner.did], "deny": []},
    }
    node.save()
    tree = make_ensemble({"one": make_allocation()}, metadata={"price": "1.00 EUR"})
    assert plan_placement(owner=owner, node=node, ensemble=tree).placeable
