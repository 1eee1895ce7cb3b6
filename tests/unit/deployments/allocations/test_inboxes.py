"""Messages to an allocation: its handle leads to it, for whoever holds the right to its ensemble and nobody else."""

from typing import Any

import pytest
from django.utils import timezone

from capabilities.models import Identity
from deployments.bids.rules.request import RequestedEnsemble
from deployments.engine.advance import deployment_advance
from deployments.manifest import build_deployment_manifest
from deployments.models import Allocation, AllocationSample, Deployment
from deployments.remote.services.bids import respond_to_bid_request
from deployments.remote.services.grants import grant_ensemble_access
from deployments.rules import states
from node.actors.invocation import receive
from node.actors.rules.handle import Handle
from node.models import Node, Onboarding
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.factories import parse_or_refuse
from tests.support.deployments.fake_orchestrator import allocate, commit
from tests.support.node.messaging import LocalSite, Sender, create_local_site, parse_reply

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
ID = "ab" * 32
CHECK = {"type": "command", "exec": ["true"], "interval": 10_000_000_000}


@pytest.fixture
def here(monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    with create_local_site() as made:
        Node.objects.update(executors={"process": {"available": True}})
        Onboarding.objects.create(
            node=made.node, cpu_centicores=200, ram_bytes=8 * factories.GIB, disk_bytes=50 * factories.GIB
        )
        made.node.refresh_from_db()
        yield made


@pytest.fixture
def orchestrator(here: LocalSite) -> Sender:
    """A site whose ensemble runs here: one allocation, started."""
    sender = Sender()
    owner = Identity.objects.create(did=sender.did, kind=Identity.Kind.PEER, name="orchestrator")
    tree = factories.make_ensemble(
        {"one": factories.make_allocation("service", healthcheck={"type": "command", "exec": ["true"]})}
    )
    ensemble, _ = parse_or_refuse(tree)
    respond_to_bid_request(owner, RequestedEnsemble.from_ensemble(ensemble).document(ID, 1), timezone.now())
    commit(owner, here.node, tree)
    grant_ensemble_access(sender.did, ID)
    allocate(owner)
    deployment_advance(ID)
    factories.started(Allocation.objects.get())
    Allocation.objects.update(health="healthy")
    assert deployment_advance(ID) == states.RUNNING
    return sender


def handle() -> Handle:
    """The allocation's handle, as the manifest tells it."""
    (row,) = build_deployment_manifest(Deployment.objects.get())["allocations"].values()
    found = Handle.parse(row["handle"])
    assert found.inbox == Allocation.objects.get().pk
    return found


def said(sender: Sender, behavior: str, **payload: Any) -> Any:
    answer = receive(sender.message(handle(), behavior, payload).to_json())
    assert answer is not None
    return parse_reply(answer)


def test_allocation_inbox_reports_health_and_resource_usage(here: LocalSite, orchestrator: Sender) -> None:
    assert said(orchestrator, "/dms/actor/healthcheck") == {
        "OK": True,
        "Error": "",
        "Status": "running",
        "Health": "healthy",
        "Failures": 0,
    }
    Allocation.objects.update(health="unhealthy", health_detail="exit code 1", health_failures=3)
    unwell = said(orchestrator, "/dms/actor/healthcheck")
    assert (unwell["OK"], unwell["Error"], unwell["Failures"]) == (False, "exit code 1", 3)
    AllocationSample.objects.create(allocation=Allocation.objects.get(), at=timezone.now(), ram_used_bytes=7)
    (sample,) = said(orchestrator, "/dms/allocation/stats")["Samples"]
    assert (sample["allocation"], sample["ram_used_bytes"]) == ("here.one", 7)


def test_only_the_health_check_of_the_ensemble_can_be_registered(
    here: LocalSite, orchestrator: Sender
) -> None:
    known = Allocation.objects.get().spec["healthcheck"]
    assert said(orchestrator, "/dms/actor/healthcheck/register", EnsembleID=ID, HealthCheck=known) == {
        "OK": True
    }
    other = said(orchestrator, "/dms/actor/healthcheck/register", EnsembleID=ID, HealthCheck=CHECK)
    assert other["type"].endswith("other_healthcheck")


def test_allocation_is_started_restarted_and_stopped_through_its_inbox(
    here: LocalSite, orchestrator: Sender
) -> None:
    assert said(orchestrator, "/dms/allocation/start") == {"OK": True}
    row = Allocation.objects.get()
    assert (row.status, row.stopping) == ("running", False)
    assert said(orchestrator, "/dms/allocation/restart") == {"OK": True}
    row.refresh_from_db()
    assert row.stopping
    assert row.restart_why.startswith("asked for by")
    Allocation.objects.update(desired_attempt=0)
    assert said(orchestrator, "/dms/allocation/shutdown") == {"OK": True}
    row.refresh_from_db()
    assert (row.stopping, row.restart_why) == (True, "")


def test_message_with_a_stale_epoch_is_refused(here: LocalSite, orchestrator: Sender) -> None:
    assert said(orchestrator, "/dms/allocation/restart", Epoch=0)["type"].endswith("stale_epoch")
    assert not Allocation.objects.get().stopping


def test_unauthorized_sender_cannot_message_an_allocation(here: LocalSite, orchestrator: Sender) -> None:
    stranger = said(Sender(), "/dms/allocation/restart")
    assert stranger["type"].endswith("not_authorized")
    assert stranger["capability"] == f"/dms/ensemble/{ID}/allocation/restart"
    assert not Allocation.objects.get().stopping


def test_unknown_behavior_refusal_lists_the_supported_ones(here: LocalSite, orchestrator: Sender) -> None:
    unknown = said(orchestrator, "/dms/node/drain")
    assert unknown["type"].endswith("unknown_behavior")
    assert "/dms/allocation/restart" in unknown["hint"]


@pytest.fixture
def own(here: LocalSite) -> Deployment:
    """A running deployment of the site's own: one allocation."""
    deployment = factories.submit_ensemble(
        here.node, here.person, factories.make_ensemble({"one": factories.make_allocation("service")})
    )
    deployment_advance(deployment.pk)
    factories.started(Allocation.objects.get())
    deployment_advance(deployment.pk)
    return deployment


def test_root_can_message_allocations_of_local_deployments(here: LocalSite, own: Deployment) -> None:
    root = Sender().trusted()
    assert said(root, "/dms/actor/healthcheck") == {"OK": True, "Error": "", "Status": "running"} | {
        "Health": "",
        "Failures": 0,
    }
    assert said(root, "/dms/actor/healthcheck/register", EnsembleID=own.pk) == {"OK": True}
    AllocationSample.objects.create(allocation=Allocation.objects.get(), at=timezone.now(), ram_used_bytes=7)
    (sample,) = said(root, "/dms/allocation/stats")["Samples"]
    assert sample["ram_used_bytes"] == 7
    assert said(root, "/dms/allocation/logs")["Cursor"]
    assert said(root, "/dms/allocation/restart")["OK"]
    assert Allocation.objects.get().stopping
    assert said(root, "/dms/allocation/shutdown")["OK"]
    factories.report_ended(Allocation.objects.get(), "stopped")
    assert said(root, "/dms/allocation/start") == {"OK": True}
    assert Allocation.objects.get().status == "pending"
    refused = said(Sender(), "/dms/allocation/stats")
    assert refused["capability"] == "/dms/node/allocation/inbox/stats"


def test_an_ensemble_has_an_inbox_at_its_orchestrator(here: LocalSite, own: Deployment) -> None:
    orchestrator = Handle.parse(build_deployment_manifest(own)["orchestrator"])
    assert (orchestrator.inbox, orchestrator.host) == (own.pk, here.node.peer_id)

    def told(behavior: str) -> Any:
        answer = receive(Sender().trusted().message(orchestrator, behavior, {}).to_json())
        assert answer is not None
        return parse_reply(answer)

    assert told("/dms/node/deployment/status")["Status"] == "Running"
    assert "/dms/node/deployment/status" in told("/dms/node/drain")["hint"]
