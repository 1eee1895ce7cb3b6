"""A plan travels with the wanted part, and the reports of routers with the state of the job."""

import json
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.models import Deployment, Job, Part, Router, Subnet
from deployments.networks.overview import build_network_overview
from deployments.networks.rules.wire import Link, NetworkPlan, Report, Way
from deployments.networks.services import record_router_report
from deployments.remote.rules import LOST_TIMEOUT
from deployments.remote.services.reports import find_due_job_report, respond_with_job_report
from deployments.rules import states
from deployments.selectors import list_placement_warnings
from deployments.submission.services import list_submission_warnings
from deployments.submission.submitted_file import parse_submitted_file
from node.actors.invocation import invoke
from node.actors.rules.envelope import Envelope
from node.models import Node, Peer
from node.outside import OUTSIDE
from node.peers.services import sending
from tests.support.deployments import factories
from tests.support.deployments.fake_orchestrator import ID, FakeOrchestrator
from tests.support.deployments.fake_provider import (
    FakeProvider,
    again,
    collect_bids,
    deliver_report,
    offer_capacity,
    simulate_silence,
    step_parts,
)
from tests.support.deployments.fake_routers import (
    FakeRouters,
    derive_key,
    enable_engine,
    make_spread_ensemble,
)
from tests.support.deployments.updates import run_worker_step
from tests.support.node.messaging import LocalSite

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


class Pair:
    """A deployment with `web` here and `one` on the played site, whose router is played, too."""

    def __init__(self, here: LocalSite, there: FakeProvider) -> None:
        self.there, self.machines, self.plans = there, FakeRouters(), []
        there.other.answer, there.default_rights = self._answer, True
        offer_capacity(here)
        Node.objects.update(executors={"docker": {"available": True}}, router_engine="ours")
        tree = make_spread_ensemble({"web": here.node.peer_id, "one": there.peer_id})
        del tree["nodes"]["at-one"]
        tree["nodes"]["n"] = {"allocations": ["one"], "failure_recovery": "redeploy"}
        tree["allocations"]["one"]["resources"]["cpu"] = {"cores": 4}
        self.deployment = factories.submit_ensemble(here.node, here.root, tree)
        deployment_advance(self.deployment.pk)
        collect_bids(self.deployment)

    def _answer(self, envelope: Envelope) -> Any:
        if document := envelope.payload().get("Network"):
            self.plans.append(NetworkPlan.model_validate(document))
        answer = self.there.answer(envelope)
        return answer | self.network() if "Sequence" in answer else answer

    def network(self) -> dict[str, Any]:
        told = [self.machines.report(plan, self.there.peer_id, ["one"]) for plan in self.plans[-1:]]
        return {"Network": [one.model_dump(mode="json") for one in told]} if told else {}

    def settle(self) -> Deployment:
        for _ in range(20):
            step_parts(self.deployment)
            if not (self.machines.turn(self.deployment) or run_worker_step(self.deployment)):
                return again(self.deployment)
            deployment_advance(self.deployment.pk)
        raise AssertionError("the plan keeps changing")


@pytest.fixture
def pair(here: LocalSite, there: FakeProvider, monkeypatch: pytest.MonkeyPatch) -> Pair:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    there.router = "theirs"
    return Pair(here, there)


def test_remote_site_gets_the_plan_with_the_commit_and_starts_when_the_link_is_up(pair: Pair) -> None:
    step_parts(pair.deployment)
    assert (pair.plans[0].generation, pair.there.told[1]) == (1, "commit")
    assert "allocate" not in pair.there.told
    deployment = pair.settle()
    assert (deployment.status, list_placement_warnings(deployment)) == (states.RUNNING, [])
    assert pair.plans[-1] == Router.objects.get().parsed_plan
    assert {one.name for one in pair.plans[-1].names} == {"web", "one"}


def test_site_reports_only_for_its_own_nodes_and_a_bad_report_keeps_the_job(
    pair: Pair, here: LocalSite
) -> None:
    before = pair.settle().subnet.reports[here.node.peer_id]
    false = Report(member=here.node.peer_id, public_key=derive_key("theirs")).model_dump(mode="json")
    network = [false, {"member": pair.there.peer_id, "names": 7}]
    assert (
        deliver_report(pair.there, pair.deployment, pair.there.report(pair.deployment.pk, Network=network))
        == ""
    )
    assert Subnet.objects.get().reports == {here.node.peer_id: before}


def test_the_overview_names_the_machine_of_another_site(pair: Pair) -> None:
    names = {one.id: one.name for one in build_network_overview(pair.settle()).machines}
    assert pair.there.peer_id in names
    assert not names.keys() & names.values()


def test_new_round_trip_time_is_stored_without_sending_a_new_plan(pair: Pair, here: LocalSite) -> None:
    pair.settle()
    link = Link(to=here.node.peer_id, way=Way.DIRECT)
    for round_trip_ms in (1.0, 2.0):
        generation = Part.objects.get().generation
        timed = link.model_copy(update={"round_trip_ms": round_trip_ms})
        pair.machines.odd[pair.there.peer_id] = {"links": (timed,)}
        deliver_report(pair.there, pair.deployment, pair.there.report(pair.deployment.pk, **pair.network()))
        deployment_advance(pair.deployment.pk)
    assert Subnet.objects.get().parsed_reports[pair.there.peer_id].links == (timed,)
    assert Part.objects.get().generation == generation


def test_undelivered_plan_does_not_delay_marking_a_silent_site_lost(pair: Pair, here: LocalSite) -> None:
    pair.settle()
    pair.machines.cut.add(frozenset((here.node.peer_id, pair.there.peer_id)))
    pair.machines.turn(pair.deployment)
    deployment_advance(pair.deployment.pk)
    assert Part.objects.get().behind
    simulate_silence(LOST_TIMEOUT + timedelta(seconds=1))
    assert Part.objects.get().lost_at is not None


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> FakeOrchestrator:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    node, other = enable_engine(factories.make_node()), factories.make_owner("orchestrator")
    other.kind = other.Kind.PEER
    other.save()
    return FakeOrchestrator(other, node, make_spread_ensemble({"one": node.peer_id}))


def plan_with(site: FakeOrchestrator, **changes: Any) -> dict[str, Any]:
    members = [
        {"id": key, "shares": [{"ranges": [f"10.216.3.{first}/29"], "router": f"10.216.3.{first}"}]}
        for key, first in ((site.node.peer_id, 8), ("other", 16))
    ]
    return {"generation": 1, "segments": [{"subnet": "10.216.0.0/22"}], "members": members} | changes


def test_a_provider_gives_the_plan_to_its_node_and_reports_for_it_until_the_end(
    site: FakeOrchestrator,
) -> None:
    site.hold("one", network=plan_with(site))
    assert respond_with_job_report(ID, timezone.now()).network == []
    report = Report(member=site.node.peer_id, generation=1, public_key=derive_key("ours"))
    record_router_report(ID, Router.objects.get().node_id, report)
    due = find_due_job_report(ID, timezone.now())
    assert due is not None and due.state.wire()["Network"] == [report.model_dump(mode="json")]
    site.wish("run", "one").send(network=plan_with(site))
    factories.started(site.row("one"))
    site.wish("stop", "one").send(network=plan_with(site))
    assert Router.objects.exists()
    factories.report_ended(site.row("one"), "stopped", None)
    assert deployment_advance(ID) == states.COMPLETED
    assert not Router.objects.exists() and "Network" not in respond_with_job_report(ID, timezone.now()).wire()


def test_job_update_without_a_plan_removes_the_router(site: FakeOrchestrator) -> None:
    site.hold("one", network=plan_with(site))
    site.send()
    assert not Router.objects.exists()


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"segments": [{"subnet": "8.8.8.0/22"}]}, "the subnet 8.8.8.0/22 is not private"),
        ({"segments": [{"subnet": "10.0.0.0/8"}]}, "a size that no node chooses"),
        ({"segments": [{"subnet": "10.216.4.0/22"}]}, "addresses outside of their segment"),
        ({"names": [{"name": "db", "address": "192.168.1.1"}]}, "outside of its segment"),
        ({"names": [{"name": "db\nserver=x", "address": "10.216.3.9"}]}, "names.0.name: must be a host name"),
        ({"forwards": [{"old": "10.216.3.1", "new": "192.168.1.1"}]}, "leaves its segment"),
        ({"relays": [{"left": "a", "right": "other", "by": "other"}]}, "a is no member"),
        (
            {"members": [{"id": "x", "endpoints": [{"host": "127.0.0.1", "port": 53}]}]},
            "no address of another",
        ),
        ({"members": [{"id": "x"}, {"id": "x"}]}, "the same id"),
    ],
)
def test_provider_keeps_its_plan_and_reports_why_the_next_one_is_invalid(
    site: FakeOrchestrator, changes: dict[str, Any], said: str
) -> None:
    site.hold("one", network=plan_with(site))
    site.send(network=plan_with(site, generation=2, **changes))
    assert Router.objects.get().parsed_plan.generation == 1
    (document,) = respond_with_job_report(ID, timezone.now()).network or ()
    assert said in Report.model_validate(document).problem
    site.send(network=plan_with(site, generation=3))
    assert (Router.objects.get().parsed_plan.generation, Job.objects.get().plan_fault) == (3, "")


@pytest.mark.parametrize(
    ("transport", "own_address", "is_warned"),
    [("iroh", "none", True), ("iroh", "https://lab.example.org", False), ("https", "none", False)],
)
def test_plan_and_submission_warn_of_a_network_between_home_routers(
    here: LocalSite,
    there: FakeProvider,
    monkeypatch: pytest.MonkeyPatch,
    transport: str,
    own_address: str,
    is_warned: bool,
) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    monkeypatch.setenv("DMS_ADVERTISE", own_address)
    there.router, there.default_rights, there.host = "theirs", True, "192.168.1.20"
    offer_capacity(here)
    Node.objects.update(executors={"docker": {"available": True}}, router_engine="ours")
    if transport == "iroh":
        monkeypatch.setitem(OUTSIDE.transports, "iroh", there.other)
        monkeypatch.setattr(sending, "is_endpoint_enabled", lambda: True)
        Peer.objects.update(endpoint_key="a" * 64, used_address=f"iroh://{'a' * 64}")
    tree = make_spread_ensemble({"web": here.node.peer_id, "one": there.peer_id})
    del tree["nodes"]["at-one"]
    tree["nodes"]["n"] = {"allocations": ["one"]}
    tree["allocations"]["one"]["resources"]["cpu"] = {"cores": 4}

    request = {"Ensemble": json.dumps(tree)}
    plan = invoke(identity=here.root, path="/dms/node/deployment/plan", payload=request, source="rest").wire()
    assert plan["placeable"]
    assert len(plan["warnings"]) == int(is_warned)
    submitted = list_submission_warnings(here.root, parse_submitted_file(tree))
    for messages in ([item["message"] for item in plan["warnings"]], [item.message for item in submitted]):
        assert any("known to be reachable from outside" in message for message in messages) is is_warned
