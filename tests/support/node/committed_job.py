"""An orchestrator that has committed a job on this site."""

from collections.abc import Iterator

import pytest
from django.utils import timezone

from capabilities.services import ensure_peer_identity
from deployments.bids.rules.request import RequestedEnsemble
from deployments.remote.services.bids import respond_to_bid_request
from node.models import Node, Onboarding, Peer
from node.outside import OUTSIDE
from node.peers.services.peers import upsert_peer
from tests.support.deployments import factories
from tests.support.deployments.factories import parse_or_refuse
from tests.support.deployments.fake_orchestrator import commit
from tests.support.node.fake_site import FakeSite, make_reachable
from tests.support.node.messaging import LocalSite, create_local_site

ID = "ab" * 32


@pytest.fixture
def here(monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalSite]:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    with create_local_site() as made:
        Node.objects.update(executors={"process": {"available": True}})
        Onboarding.objects.create(
            node=made.node, cpu_centicores=200, ram_bytes=8 * factories.GIB, disk_bytes=50 * factories.GIB
        )
        yield made


@pytest.fixture
def orchestrator(here: LocalSite) -> Iterator[FakeSite]:
    """A site that has had this one commit an ensemble of one allocation."""
    with make_reachable(FakeSite(answer=lambda envelope: {"Wanted": True})) as other:
        upsert_peer(other.record(), Peer.Via.JOINED)
        owner = ensure_peer_identity(other.did)
        tree = factories.make_ensemble({"one": factories.make_allocation("service")})
        ensemble, _ = parse_or_refuse(tree)
        respond_to_bid_request(
            owner, RequestedEnsemble.from_ensemble(ensemble).document(ID, 1), timezone.now()
        )
        commit(owner, here.node, tree)
        yield other
