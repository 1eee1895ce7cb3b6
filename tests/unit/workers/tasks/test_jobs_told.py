"""What a provider does as it tells an orchestrator of a job: the other site is played, the job's rows are real."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.models import Token
from capabilities.services import authorize, ensure_peer_identity
from deployments.models import Job
from deployments.placement.bids.rules.request import RequestedEnsemble
from deployments.remote.services.received_requests import respond_to_bid_request
from deployments.rules.paths import build_ensemble_path
from node.models import Node, Onboarding, Peer
from node.outside import OUTSIDE
from node.peers.services.peers import upsert_peer
from tests.support.deployments import factories
from tests.support.deployments.factories import parse_or_refuse
from tests.support.deployments.fake_orchestrator import commit
from tests.support.node.fake_site import FakeSite, make_reachable
from tests.support.node.messaging import LocalSite, create_local_site
from workers.tasks import sites

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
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


def test_job_owner_can_read_logs_of_a_long_running_job(orchestrator: FakeSite) -> None:
    path = f"{build_ensemble_path(ID)}/allocation/logs"
    for _ in range(2):
        Token.objects.update(expires_at=timezone.now())
        assert not authorize(ensure_peer_identity(orchestrator.did), path).allowed
        Job.objects.update(next_at=timezone.now() - timedelta(seconds=1))
        sites.report(ID)
        assert authorize(ensure_peer_identity(orchestrator.did), path).allowed


@pytest.mark.parametrize("odd", ["x", {}, {"Wanted": True, "LeaseSeconds": "long"}])
def test_malformed_reply_confirms_the_job_without_changing_its_lease(
    orchestrator: FakeSite, odd: Any
) -> None:
    orchestrator.answer = lambda envelope: odd
    before = timezone.now()
    Job.objects.update(next_at=before, lease_s=20)
    sites.report(ID)
    job = Job.objects.get()
    assert (job.lease_s, job.confirmed_at > before, job.deployment.stopping) == (20, True, False)
