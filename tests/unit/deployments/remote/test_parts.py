"""The orchestrator's end: bids of other sites are taken for what they are, commits refused are asked for elsewhere."""

import threading
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Token
from capabilities.rules.refusal import Refusal
from capabilities.services import authorize, ensure_peer_identity
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.rules.signed import sign_refusal
from deployments.bids.services.rounds import BID_OFFLINE
from deployments.engine.advance import deployment_advance
from deployments.manifest import build_deployment_manifest
from deployments.models import Allocation, Bid, BidRequest, Deployment, Part
from deployments.plans.plan import collect_preview_bids, plan_placement
from deployments.remote.messages import JobState
from deployments.remote.services.received_reports import receive_job_report, receive_site_bids
from deployments.remote.services.routing import resolve_reported_host
from deployments.rules import states
from deployments.rules.paths import build_ensemble_path
from deployments.services.unconfirmed_ends import list_unreached_hosts
from node.actors.rules.envelope import Envelope
from node.machines.services.ledger import NOBODY_AHEAD
from node.models import Node, Peer
from node.peers.rules.delivery import Unreachable
from tests.support.deployments import factories
from tests.support.deployments.fake_provider import (
    FakeProvider,
    again,
    collect_bids,
    deliver_report,
    make_messages_due,
    start_remote_deployment,
    step_parts,
    submit_deployment,
)
from tests.support.node.messaging import LocalSite
from workers.tasks import sites

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


def test_remote_deployment_is_placed_committed_allocated_and_tracked(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment = submit_deployment(here)
    assert again(deployment).status == states.PREPARING
    collect_bids(deployment)
    assert again(deployment).status == states.COMMITTING
    step_parts(deployment)
    assert there.told[:3] == ["request", "commit", "allocate"]
    assert again(deployment).status == states.RUNNING
    row = Allocation.objects.get()
    assert (row.status, row.node.site) == ("running", there.other.did)
    assert row.node.location == {"continent": "Asia"}
    bid = Bid.objects.get(verdict=Bid.Verdict.WON)
    assert bid.node == row.node and bid.cost is not None and bid.why["check"] == "won"
    refused = Bid.objects.get(verdict=Bid.Verdict.REFUSED)
    assert refused.node == here.node and refused.reasons
    assert Node.objects.count() == 1 and Node.known.count() == 2


def test_provider_may_report_before_its_commit_response_arrives(here: LocalSite, there: FakeProvider) -> None:
    said: list[tuple[bool, str]] = []

    def early(envelope: Envelope) -> Any:
        if envelope.behavior.endswith(("/commit", "/part")) and "commit" not in there.told:
            key, epoch = envelope.payload()["EnsembleID"], envelope.payload()["Epoch"]
            allowed = authorize(
                ensure_peer_identity(there.other.did), f"{build_ensemble_path(key)}/report"
            ).allowed
            said.append(
                (allowed, deliver_report(there, deployment, there.report(key, epoch, Allocations=[])))
            )
        return there.answer(envelope)

    there.other.answer = early
    deployment = submit_deployment(here)
    collect_bids(deployment)
    step_parts(deployment)
    assert said == [(True, "")]
    assert again(deployment).status == states.RUNNING


def test_site_that_refuses_a_commit_loses_access_to_the_ensemble(
    here: LocalSite, there: FakeProvider
) -> None:
    there.refuses["commit"] = Refusal("not_enough", "no room", status=409)
    deployment = submit_deployment(here)
    collect_bids(deployment)
    step_parts(deployment)
    assert "commit" in there.told
    assert not authorize(
        ensure_peer_identity(there.other.did), f"{build_ensemble_path(deployment.pk)}/report"
    ).allowed


@pytest.mark.parametrize(
    ("spoil", "why"),
    [
        (lambda bids: [], ""),
        (lambda bids: None, "no list of bids"),
        (lambda bids: [{"V1": bids[0]["V1"] | {"Peer": "12D3KooWother"}}], "not a node of the site"),
        (lambda bids: [bids[0] | {"V1": bids[0]["V1"] | {"PubAddress": "evil"}}], "signature"),
        (lambda bids: [{"nonsense": 1}], "KeyError"),
        (lambda bids: ["x"], "cannot be used"),
    ],
)
def test_invalid_bid_is_ignored_and_the_reason_recorded(
    here: LocalSite, there: FakeProvider, spoil: Any, why: str
) -> None:
    there.spoil = spoil
    deployment = submit_deployment(here)
    request = collect_bids(deployment)
    request.refresh_from_db()
    assert again(deployment).status == states.FAILED
    assert why in request.unanswered.get(there.other.did, "")
    assert not Bid.objects.filter(verdict=Bid.Verdict.WON).exists()


def test_remote_refusal_becomes_a_reason_of_the_deployment(here: LocalSite, there: FakeProvider) -> None:
    there.spoil = lambda bids: [
        sign_refusal(
            there.other.key,
            ensemble_id=bids[0]["V1"]["EnsembleID"],
            ensemble_node="n",
            nonce=1,
            peer=there.peer_id,
            did=there.other.did,
            location={},
            reasons=[{"check": "cpu", "message": "too little", "needed": "0.5", "available": "0.1"}],
        )
    ]
    deployment = submit_deployment(here)
    collect_bids(deployment)
    assert {"peer": "there", "check": "cpu", "needed": "0.5"}.items() <= next(
        line for line in again(deployment).reasons if line["peer"] == "there"
    ).items()


def test_unreachable_site_is_named_in_the_reasons(here: LocalSite, there: FakeProvider) -> None:
    there.other.failures = [Unreachable("connect", "nobody listens")] * 10
    deployment = submit_deployment(here)
    collect_bids(deployment)
    assert any("nobody listens" in line["message"] for line in again(deployment).reasons)


def test_unreachable_site_does_not_delay_the_bidding_round(
    here: LocalSite, there: FakeProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    allowed_s: list[float] = []
    carry = there.other.send_envelope

    def away(envelope: bytes, address: str, verb: str, timeout_s: float, connect_s: float) -> bytes:
        allowed_s.append(timeout_s)
        return carry(envelope, address, verb, timeout_s, connect_s)

    monkeypatch.setattr(there.other, "send_envelope", away)
    submit_deployment(here)
    request = BidRequest.objects.get()
    Peer.objects.update(last_error_at=timezone.now(), last_error="no connection")
    sites.collect_bids(request.pk)
    assert there.told[0] == "request"
    assert allowed_s[0] <= NUMBERS.bid_unreachable_s


def test_plan_that_fits_does_not_wait_for_an_offline_site(here: LocalSite, there: FakeProvider) -> None:
    Peer.objects.update(last_error_at=timezone.now(), last_error="no connection")
    is_planned, has_given_up = threading.Event(), threading.Event()

    def send(peer: Peer, request: object) -> None:
        is_planned.wait(60.0)
        has_given_up.set()

    _, reasons = collect_preview_bids(
        RequestedEnsemble.from_ensemble(
            factories.parse_or_refuse(factories.make_ensemble({"one": factories.make_allocation()}))[0]
        ),
        None,
        owner=here.root,
        ahead=NOBODY_AHEAD,
        send=send,
        are_sufficient=lambda bids: True,
    )
    assert not has_given_up.is_set()
    is_planned.set()
    assert reasons[-1]["message"].endswith(BID_OFFLINE)


def test_plan_counts_a_machine_once_before_its_first_binding_bid(
    here: LocalSite, there: FakeProvider
) -> None:
    names = ("one", "two")
    tree = {
        "allocations": {name: factories.make_allocation("service") for name in names},
        "nodes": {f"at-{name}": {"allocations": [name]} for name in names},
    }
    assert plan_placement(owner=here.root, node=here.node, ensemble=tree).placeable
    assert not Node.known.filter(peer_id=there.peer_id).exists()
    assert not plan_placement(owner=here.root, node=here.node, ensemble=tree | {"spread": True}).placeable


def test_late_and_duplicate_bids_are_ignored(here: LocalSite, there: FakeProvider) -> None:
    deployment = submit_deployment(here)
    request = BidRequest.objects.get()
    document = {"Bids": there.bids(request.request)}
    did, now = there.other.did, timezone.now()
    assert (
        receive_site_bids("did:key:zSomebody", deployment.pk, 1, document, now) == "this site was not asked"
    )
    assert receive_site_bids(did, deployment.pk, 1, document, now) == ""
    assert "already" in receive_site_bids(did, deployment.pk, 1, document, now)
    collect_bids(deployment)
    assert "closed" in receive_site_bids(did, deployment.pk, 1, document, now)
    assert "has no round 7" in receive_site_bids(did, deployment.pk, 7, document, now)
    assert Bid.objects.filter(node__site=did).count() == 1


def test_site_that_refuses_a_commit_is_not_asked_again(here: LocalSite, there: FakeProvider) -> None:
    there.refuses["commit"] = Refusal("shortage", "somebody was quicker", status=409)
    deployment = submit_deployment(here)
    collect_bids(deployment)
    step_parts(deployment)
    request = BidRequest.objects.latest("pk")
    assert (request.round, request.asked) == (2, [])
    assert again(deployment).status == states.FAILED
    assert any("somebody was quicker" in line["message"] for line in again(deployment).reasons)
    assert Part.objects.get().problem["detail"].endswith("somebody was quicker")
    assert not Allocation.objects.exists()


def test_undeliverable_commit_is_given_up_and_reverted_later(here: LocalSite, there: FakeProvider) -> None:
    deployment = submit_deployment(here)
    collect_bids(deployment)
    there.other.failures = [Unreachable("connect", "nobody listens")] * (NUMBERS.part_commit_tries_max * 3)
    for _ in range(NUMBERS.part_commit_tries_max):
        make_messages_due(deployment)
    part = Part.objects.get()
    assert (part.state, "not reached" in part.problem["detail"]) == (Part.State.REVERTING, True)
    there.other.failures, there.status = [], "Completed"
    make_messages_due(deployment)
    assert Part.objects.get().state == Part.State.ENDED
    assert there.told[-1] == "revert"


def test_status_poll_renews_the_right_to_report_after_a_long_outage(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment = start_remote_deployment(here, there)
    path = f"{build_ensemble_path(deployment.pk)}/report"
    Token.objects.update(expires_at=timezone.now())
    assert not authorize(ensure_peer_identity(there.other.did), path).allowed
    Part.objects.update(next_at=timezone.now())
    there.refuses["state"] = Refusal("not_authorized", "your right is over here, too", status=403)
    step_parts(deployment)
    assert authorize(ensure_peer_identity(there.other.did), path).allowed


def test_reports_apply_in_sequence_order_and_only_for_their_epoch(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment = start_remote_deployment(here, there)
    old = there.report(deployment.pk, 1)
    there.states = {"one": "failed"}
    newer = there.report(deployment.pk, 1)
    newer["Allocations"][0] |= {"reason": "exit_code", "exit_code": 3, "status": "failed"}
    assert deliver_report(there, deployment, newer) == ""
    assert deliver_report(there, deployment, old) == ""
    row = Allocation.objects.get()
    assert (row.status, row.reason, row.exit_code) == ("failed", "exit_code", 3)
    assert "was not given" in deliver_report(there, deployment, there.report(deployment.pk, 9))
    assert "was not given" in receive_job_report(
        "did:key:zThief", JobState.model_validate(newer), timezone.now()
    )
    assert "no longer exists" in deliver_report(there, deployment, there.report("ff" * 32))
    deployment_advance(deployment.pk)
    assert again(deployment).status == states.FAILED


def test_malformed_report_values_do_not_corrupt_an_allocation(here: LocalSite, there: FakeProvider) -> None:
    deployment = start_remote_deployment(here, there)
    for number, odd in enumerate(
        (
            {"status": "exploded"},
            {"status": "running", "attempt": -5, "detail": "x" * 100_000, "started_at": "yesterday"},
            {"progress": "\x00" * 500, "health": "wonderful beyond words", "exit_code": 2**70},
            {"attempt": 2**70, "ports": [2**70, "x"], "up_at": "0001-01-01T00:00:00+23:00", "host": "\x00"},
        )
    ):
        report = there.report(deployment.pk, 1, Sequence=2**60 + number)
        report["Allocations"][0] |= odd
        assert deliver_report(there, deployment, report) == ""
        row = Allocation.objects.get()
        row.full_clean(exclude=["spec"])
        assert row.status == "running"


def test_shutdown_is_sent_to_the_provider_and_completes_on_its_answer(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment = start_remote_deployment(here, there)
    Deployment.objects.update(desired="stop")
    deployment_advance(deployment.pk)
    assert (again(deployment).status, Part.objects.get().state) == (
        states.SHUTTING_DOWN,
        Part.State.REVERTING,
    )
    there.status, there.states = "Completed", {"one": "terminated"}
    step_parts(deployment)
    assert (again(deployment).status, Part.objects.get().state) == (states.COMPLETED, Part.State.ENDED)
    assert Allocation.objects.get().status == "terminated"


def test_manifest_shows_the_values_reported_by_the_provider(here: LocalSite, there: FakeProvider) -> None:
    deployment = start_remote_deployment(here, there)
    report = there.report(deployment.pk, 1)
    report["Allocations"][0] |= {"priv_addr": "172.20.0.7"}
    deliver_report(there, deployment, report)
    manifest = build_deployment_manifest(again(deployment))
    (row,) = manifest["allocations"].values()
    assert (row["status"], row["priv_addr"]) == ("running", "172.20.0.7")
    assert manifest["subnet"]["dns_records"] == {"one.internal": "172.20.0.7"}
    assert manifest["nodes"]["n"]["pub_addrss"] == "there.example"


@pytest.mark.parametrize(
    ("used_address", "expected"),
    [
        ("https://gaming-pc.example:8765", "gaming-pc.example"),
        ("http://127.0.0.1:8766", "127.0.0.1"),
        ("/ip4/192.0.2.7/tcp/9000", ""),
        (f"iroh://{'a' * 64}", ""),
    ],
)
def test_loopback_host_of_a_provider_is_kept_only_on_the_same_machine(
    there: FakeProvider, used_address: str, expected: str
) -> None:
    Peer.objects.update(used_address=used_address)
    assert resolve_reported_host(there.other.did, "127.0.0.1") == expected


def test_manifest_replaces_a_loopback_host_by_that_of_the_providers_url(
    here: LocalSite, there: FakeProvider
) -> None:
    there.host = "localhost"
    deployment = start_remote_deployment(here, there)
    assert build_deployment_manifest(again(deployment))["nodes"]["n"]["pub_addrss"] == "127.0.0.1"


@pytest.mark.parametrize("odd", [{}, "x", {"Ports": {}}, {"Ports": {"one": ["x"]}}, {"Ports": {"one": [{}]}}])
def test_commit_with_an_unusable_response_fails_the_deployment(
    here: LocalSite, there: FakeProvider, odd: Any
) -> None:
    """Here and now: whoever goes on with it later could not."""
    there.odd["commit"] = odd
    one = factories.make_allocation(
        "service", executor="docker", execution={"type": "docker", "image": "web:1"}
    )
    ports = [{"public": 0, "private": 80, "allocation": "one"}]
    deployment = submit_deployment(here, allocations={"one": one}, spec={"ports": ports})
    collect_bids(deployment)
    step_parts(deployment)
    assert again(deployment).status == states.FAILED
    assert "cannot be used" in Part.objects.get().problem["detail"]


@pytest.mark.parametrize("odd", [None, "x", {"Status": "ShuttingDown"}])
def test_shutdown_times_out_on_a_site_that_never_finishes_stopping(
    here: LocalSite, there: FakeProvider, odd: Any
) -> None:
    deployment = start_remote_deployment(here, there)
    Deployment.objects.update(desired="stop")
    deployment_advance(deployment.pk)
    there.status = "ShuttingDown"
    if odd:
        there.odd["revert"] = odd
    step_parts(deployment)
    assert again(deployment).status == states.SHUTTING_DOWN
    limit_s = NUMBERS.part_stop_unreachable_s if odd else NUMBERS.part_stop_max_s
    Part.objects.update(stop_asked_at=timezone.now() - timedelta(seconds=limit_s + 1))
    deployment_advance(deployment.pk)
    assert again(deployment).status == states.COMPLETED
    assert Part.objects.get().state == Part.State.REVERTING


def test_stopping_site_is_asked_again_after_a_delay_or_when_it_reports_done(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment = start_remote_deployment(here, there)
    Deployment.objects.update(desired="stop")
    deployment_advance(deployment.pk)
    there.status = "ShuttingDown"
    for _ in range(3):
        step_parts(deployment)
    assert there.told.count("revert") == 1
    there.status, there.states = "Completed", {"one": "terminated"}
    deliver_report(there, deployment)
    step_parts(deployment)
    assert (again(deployment).status, Part.objects.get().state) == (states.COMPLETED, Part.State.ENDED)


def test_shutdown_times_out_on_an_unreachable_site(here: LocalSite, there: FakeProvider) -> None:
    deployment = start_remote_deployment(here, there)
    Deployment.objects.update(desired="stop")
    deployment_advance(deployment.pk)
    there.other.failures = [Unreachable("connect", "nobody listens")] * 99
    step_parts(deployment)
    assert again(deployment).status == states.SHUTTING_DOWN
    Part.objects.update(stop_asked_at=timezone.now() - timedelta(seconds=NUMBERS.part_stop_unreachable_s + 1))
    deployment_advance(deployment.pk)
    assert again(deployment).status == states.COMPLETED
    assert "told to stop as soon as it answers" in Allocation.objects.get().detail
    assert Part.objects.get().state == Part.State.REVERTING
    there.other.failures, there.status = [], "Completed"
    make_messages_due(deployment)
    assert Part.objects.get().state == Part.State.ENDED


def test_job_that_ended_before_it_started_does_not_count_as_completed(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment = submit_deployment(here)
    there.status, there.states = "Failed", {"one": "terminated"}
    for number in range(1, NUMBERS.rounds_ended_there_max + 1):
        assert collect_bids(deployment).round == number
        step_parts(deployment)
        step_parts(deployment)
    assert there.told.count("allocate") == NUMBERS.rounds_ended_there_max
    assert again(deployment).status == states.FAILED
    assert deployment.allocations.get().reason == "stopped_there"


def test_instance_stopped_by_the_provider_on_its_own_has_failed(here: LocalSite, there: FakeProvider) -> None:
    deployment = start_remote_deployment(here, there)
    there.states, there.status = {"one": "terminated"}, "Failed"
    report = there.report(deployment.pk, 1, Reason="its owner wanted the machine")
    deliver_report(there, deployment, report)
    row = Allocation.objects.get()
    assert (row.status, row.reason, row.detail) == ("failed", "stopped_there", "its owner wanted the machine")
    deployment_advance(deployment.pk)
    assert again(deployment).status == states.FAILED


def test_stop_is_unconfirmed_while_a_site_may_still_run_the_instance(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment = start_remote_deployment(here, there)
    Deployment.objects.update(desired="stop")
    deployment_advance(deployment.pk)
    there.other.failures = [Unreachable("connect", "nobody listens")] * 99
    step_parts(deployment)
    Part.objects.update(stop_asked_at=timezone.now() - timedelta(seconds=NUMBERS.part_stop_unreachable_s + 1))
    deployment_advance(deployment.pk)
    found = again(deployment)
    assert (found.status, found.outcome, list_unreached_hosts(found)) == (
        states.COMPLETED,
        "unconfirmed",
        ["there"],
    )
    assert Allocation.objects.get().reason == "unconfirmed"
    there.other.failures, there.status, there.states = [], "Completed", {"one": "terminated"}
    make_messages_due(deployment)
    found = again(deployment)
    assert (found.status, found.outcome, list_unreached_hosts(found)) == (states.COMPLETED, "stopped", [])
