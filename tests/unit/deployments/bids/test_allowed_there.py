"""What a node's owner must allow is asked of each node that bids, not of the one where an ensemble is handed in."""

from typing import Any

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.bids.rules.request import RequestedEnsemble
from deployments.engine.advance import deployment_advance
from deployments.models import Bid
from deployments.remote.services.bids import respond_to_bid_request
from deployments.rules import states
from node.models import Allowance
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.factories import parse_or_refuse

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def unmeasured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)


def privileged() -> dict[str, Any]:
    execution = {"type": "docker", "image": "x:1", "privileged": True}
    return factories.make_ensemble({"one": factories.make_allocation(executor="docker", execution=execution)})


def on_the_host() -> dict[str, Any]:
    volumes = [{"type": "local", "src": "/etc", "mountpoint": "/data"}]
    return factories.make_ensemble({"one": factories.make_allocation(volumes=volumes)})


def test_node_with_the_allowance_takes_work_that_the_host_would_refuse() -> None:
    host, other = factories.make_node(), factories.make_node()
    Allowance.objects.create(node=other, allowance="privileged")
    deployment = factories.submit_ensemble(host, factories.make_owner(), privileged())
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    assert deployment.allocations.get().node == other


def test_disallowed_work_is_refused_at_once_if_no_other_node_could_take_it() -> None:
    with pytest.raises(Refusal) as refused:
        factories.submit_ensemble(factories.make_node(), factories.make_owner(), privileged())
    assert refused.value.code == "confinement"


@pytest.mark.parametrize(("tree", "name"), [(privileged, "privileged"), (on_the_host, "host_paths")])
def test_bid_refusal_tells_another_site_which_allowance_is_missing(tree: Any, name: str) -> None:
    node, other = factories.make_node(), factories.make_owner("orchestrator")
    ensemble, _ = parse_or_refuse(tree())
    for number, allowed in enumerate(([], [name]), 1):
        for item in allowed:
            Allowance.objects.create(node=node, allowance=item)
        respond_to_bid_request(
            other, RequestedEnsemble.from_ensemble(ensemble).document("ab" * 32, number), timezone.now()
        )
    refused, offered = Bid.objects.order_by("pk")
    assert [reason["check"] for reason in refused.reasons] == [f"confinement.{name}"]
    assert offered.verdict == Bid.Verdict.OFFERED
