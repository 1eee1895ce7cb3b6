"""The provider's end: a request is answered with rows, a bid binds, rounds of the orchestrator are kept apart."""

import json
import time
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import NS
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.rules.signed import parse_bid_response
from deployments.engine.advance import deployment_advance, list_expired_jobs
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.parse import parse_ensemble_document
from deployments.ensemble.parts import extract_ensemble_part
from deployments.models import Allocation, Bid, BidRequest, Deployment, Job
from deployments.remote import behaviors as remote_behaviors
from deployments.remote.allocation_messages import OfAllocation
from deployments.remote.messages import BidRequestMessage, Wanted
from deployments.remote.services import bids as received_requests
from deployments.remote.services import jobs
from deployments.remote.services.bids import respond_to_bid_request
from deployments.remote.services.jobs import compute_stop_grace_s, list_jobs_due_to_report
from deployments.remote.services.reports import (
    OutgoingJobReport,
    find_due_job_report,
    record_report_acknowledged,
    record_report_undelivered,
    respond_with_job_report,
)
from deployments.rules import states
from deployments.rules.paths import build_allocation_path
from deployments.services.stop import stop_overdue_deployments
from deployments.uploads.behaviors import allocation_results_version
from node.actors.registry import Call
from node.models import Node, PortReservation, Reservation
from node.peers.exclusions import record_agreement_end
from node.peers.signals import agreement_ended_there
from tests.support.deployments import factories
from tests.support.deployments.factories import parse_or_refuse
from tests.support.deployments.fake_orchestrator import ID, allocate, commit
from workers.runner.request import build_work_order

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
WANTED = Wanted(wanted=True)


def tree(**more: Any) -> dict[str, Any]:
    return factories.make_ensemble(
        {"one": factories.make_allocation("service"), "two": factories.make_allocation()}, **more
    )


def asked_for(tree: dict[str, Any], nonce: int = 1) -> dict[str, Any]:
    ensemble, _ = parse_or_refuse(tree)
    return RequestedEnsemble.from_ensemble(ensemble).document(ID, nonce)


def due(now: datetime | None = None) -> OutgoingJobReport:
    return find_due_job_report(ID, now or timezone.now()) or pytest.fail("a report is due")


def left_alone_for(seconds: float) -> int:
    """Let the orchestrator have been silent for so long, and sweep. Return the number of jobs that the sweep found."""
    Job.objects.update(confirmed_at=timezone.now() - timedelta(seconds=seconds))
    return len([deployment_advance(key) for key in list_expired_jobs(timezone.now())])


def bid(node: Node, other: Identity, tree: dict[str, Any], nonce: int = 1) -> None:
    respond_to_bid_request(other, asked_for(tree, nonce), timezone.now())


def test_a_request_is_answered_with_a_signed_bid_once(node: Node, other: Identity) -> None:
    first = respond_to_bid_request(other, asked_for(tree()), timezone.now())
    assert respond_to_bid_request(other, asked_for(tree()), timezone.now()) == first
    assert (BidRequest.objects.count(), Bid.objects.count()) == (1, 1)
    from capabilities.key.custody import node_key

    answer = parse_bid_response(first[0], ensemble_id=ID, nonce=1, keys={node.peer_id: node_key().public})
    assert (answer.ensemble_node, answer.peer, answer.reasons) == ("here", node.peer_id, ())
    assert answer.terms.valid_until is not None and answer.terms.fraction is not None
    for changed in (
        {"V1": first[0]["V1"] | {"NodeID": "elsewhere"}, "Terms": first[0]["Terms"]},
        {"V1": first[0]["V1"], "Terms": first[0]["Terms"] | {"Price": {"amount": "0", "currency": "EUR"}}},
        {"V1": first[0]["V1"] | {"Signature": "AAAA"}, "Terms": first[0]["Terms"]},
    ):
        with pytest.raises(Refusal, match="signature"):
            parse_bid_response(changed, ensemble_id=ID, nonce=1, keys={node.peer_id: node_key().public})
    with pytest.raises(Refusal, match="round"):
        parse_bid_response(first[0], ensemble_id=ID, nonce=2, keys={node.peer_id: node_key().public})


def test_job_keeps_images_per_person_and_reserves_for_its_site(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree(), person="a" * 16)
    assert {build_work_order(row).owner_did for row in Allocation.objects.all()} == {
        f"{other.did}#{'a' * 16}"
    }
    assert {row.owner for row in Reservation.objects.all()} == {other}


def test_only_capable_providers_answer_later_waves(
    node: Node, other: Identity, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent: list[int] = []
    monkeypatch.setattr(
        remote_behaviors, "enqueue_on_commit", lambda task, did, key, nonce, *, queue: sent.append(nonce)
    )
    impossible = tree()
    impossible["allocations"]["one"]["resources"]["cpu"]["cores"] = 10_000
    call = Call(other, node, timezone.now(), source="peer", no_reply=True)
    for nonce, (wanted, wave) in enumerate([(impossible, 0), (impossible, 1), (tree(), 1)]):
        sample = {"Wave": wave, "Above": 0.0, "Rate": 1.0}
        document = asked_for(wanted, nonce) | {"Sample": sample}
        remote_behaviors.deployment_request(call, BidRequestMessage.model_validate(document))
    assert sent == [0, 2]


def test_query_count_of_bidding_is_the_same_for_ten_and_a_thousand_nodes(
    node: Node, other: Identity, django_assert_max_num_queries: Any
) -> None:
    Node.objects.update(preferences={"owner_share": 50})
    for number, count in enumerate((10, 1_000), 1):
        one = {"Resources": {"cpu": {"cores": 0.01}}, "PublicPorts": {"Dynamic": 1}}
        listed = [{"V1": one | {"NodeID": f"n{index}"}} for index in range(count)]
        with django_assert_max_num_queries(60):
            bids = respond_to_bid_request(
                other, {"ID": ID, "Nonce": number, "Request": listed}, timezone.now()
            )
        assert sum("V1" in one for one in bids) == min(count, 100)


def test_stored_bid_requests_per_site_are_bounded(
    node: Node, other: Identity, monkeypatch: pytest.MonkeyPatch
) -> None:
    size = len(json.dumps(asked_for(tree())))
    few = replace(NUMBERS, bid_requests_kept_of_site=4, bid_requests_of_site_max_bytes=size * 10)
    monkeypatch.setattr(received_requests, "NUMBERS", few)
    for nonce in range(1, 7):
        bid(node, other, tree(), nonce)
    assert list(BidRequest.objects.order_by("pk").values_list("round", flat=True)) == [3, 4, 5, 6]
    monkeypatch.setattr(received_requests, "NUMBERS", replace(few, bid_requests_of_site_max_bytes=size // 2))
    bid(node, other, tree(), 7)
    assert BidRequest.objects.get().round == 7


def test_a_refusal_is_signed_and_says_every_reason(node: Node, other: Identity) -> None:
    node.price = {"amount": "2", "currency": "EUR"}
    node.location = {"continent": "Europe"}
    node.save()
    big = tree()
    big["allocations"]["one"]["resources"]["cpu"]["cores"] = 90
    big["nodes"]["here"]["location"] = {"accept": [{"continent": "Asia"}]}
    (document,) = respond_to_bid_request(other, asked_for(big), timezone.now())
    from capabilities.key.custody import node_key

    answer = parse_bid_response(document, ensemble_id=ID, nonce=1, keys={node.peer_id: node_key().public})
    assert {one["check"] for one in answer.reasons} == {"location", "cpu"}
    assert Bid.objects.get().verdict == Bid.Verdict.REFUSED
    with pytest.raises(Refusal, match="has not bid|no bid"):
        commit(other, node, big)


@pytest.mark.parametrize(
    "request_list",
    [[], [{"V1": {}}], [{"V1": {"NodeID": "a", "Resources": {"cpu": {"cores": -1}}}}], ["x"], [{"V1": None}]],
)
def test_invalid_bid_request_is_refused_with_the_field_path(other: Identity, request_list: Any) -> None:
    with pytest.raises(Refusal) as refused:
        respond_to_bid_request(other, {"ID": ID, "Nonce": 1, "Request": request_list}, timezone.now())
    assert refused.value.code == "invalid_bid_request"
    assert refused.value.reasons[0].path.startswith("Request")


def test_nonbinding_request_stores_nothing(node: Node, other: Identity) -> None:
    assert respond_to_bid_request(other, asked_for(tree()), timezone.now(), binding=False)
    assert not BidRequest.objects.exists()


def test_bid_is_committed_once_and_starts_when_allocated(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    answer = commit(other, node, tree())
    assert commit(other, node, tree()) == answer
    assert Bid.objects.get().verdict == Bid.Verdict.WON
    job = Deployment.objects.get()
    assert (job.status, job.site, job.owner) == (states.COMMITTING, other.did, other)
    assert Reservation.objects.filter(state="committed").count() == 2
    deployment_advance(job.pk)
    job.refresh_from_db()
    assert job.status == states.COMMITTING
    for _ in range(2):
        allocate(other, environment={"DMS_X_HOST": "h"})
    deployment_advance(job.pk)
    assert Deployment.objects.get().status == states.PROVISIONING
    assert Allocation.objects.exclude(execution_id="").count() == 2
    assert Allocation.objects.get(name="one").spec["execution"]["params"]["environment"] == ["DMS_X_HOST=h"]
    for row in Allocation.objects.all():
        factories.started(row)
    deployment_advance(job.pk)
    assert Deployment.objects.get().status == states.RUNNING


def test_an_orchestrator_that_asks_too_early_for_results_is_told_to_wait(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    allocate(other)
    deployment_advance(ID)
    call = Call(other, node, timezone.now(), source="peer", path=build_allocation_path(ID, "results"))
    asked = OfAllocation.model_validate({"Epoch": 1, "AllocName": "here.two"})
    assert allocation_results_version(call, asked).awaited
    Allocation.objects.update(status=Allocation.Status.TERMINATED)
    assert not allocation_results_version(call, asked).awaited


def test_commit_that_differs_from_the_bid_is_refused(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    more = tree()
    more["allocations"]["one"]["resources"]["ram"]["size"] = "300MiB"
    with pytest.raises(Refusal) as refused:
        commit(other, node, more)
    assert refused.value.code == "not_as_bid"
    assert {reason.path for reason in refused.value.reasons} == {"nodes.here.Resources", "nodes.here.Parts"}
    late = timezone.now() + timedelta(seconds=NUMBERS.bid_lifetime_s + 1)
    with pytest.raises(Refusal, match="valid until"):
        commit(other, node, tree(), now=late)
    with pytest.raises(Refusal, match="no bid"):
        commit(other, node, tree(), nonce=9)
    assert not Reservation.objects.exists() and not Deployment.objects.exists()


def test_site_cannot_commit_or_allocate_the_ensemble_of_another_site(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    thief = factories.make_owner("thief")
    bid(node, thief, tree())
    with pytest.raises(Refusal) as taken:
        commit(thief, node, tree())
    assert taken.value.code == "id_taken"
    with pytest.raises(Refusal) as started:
        allocate(thief)
    assert started.value.code == "id_taken"


def test_commit_that_is_not_allocated_in_time_is_released(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    Job.objects.update(committed_until=timezone.now() - timedelta(seconds=1))
    deployment_advance(ID)
    job = Deployment.objects.get()
    assert (job.status, "expired" in job.reason) == (states.FAILED, True)
    assert not Reservation.objects.exists() and not PortReservation.objects.exists()
    allocate(other)
    assert not Allocation.objects.exclude(execution_id="").exists()


def test_later_epoch_waits_for_the_earlier_one_to_end(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    allocate(other)
    deployment_advance(ID)
    started = Allocation.objects.get(name="one")
    factories.started(started)
    bid(node, other, tree(), nonce=2)
    with pytest.raises(Refusal) as busy:
        commit(other, node, tree(), epoch=2)
    assert busy.value.code == "previous_epoch_ending"


def test_ended_epoch_is_replaced_and_its_late_messages_are_refused(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    Deployment.objects.update(desired="stop")
    deployment_advance(ID)
    assert Deployment.objects.get().status == states.COMPLETED
    bid(node, other, tree(), nonce=2)
    commit(other, node, tree(), epoch=2)
    assert Job.objects.get().epoch == 2
    for late in (
        lambda: allocate(other),
        lambda: commit(other, node, tree(), epoch=1),
        lambda: jobs.get_job(other, ID, 1),
    ):
        with pytest.raises(Refusal) as stale:
            late()
        assert stale.value.code == "stale_epoch"


def test_attempt_count_continues_from_the_previous_provider(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree(), attempts={"one": 4})
    assert dict(Allocation.objects.values_list("name", "attempt")) == {"one": 4, "two": 0}


def test_a_report_says_that_a_machine_is_lost(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    now = timezone.now()
    known = due(now)
    assert {one.node_lost for one in known.state.parse_instance_reports()} == {False}
    Node.objects.update(lost_at=now)
    assert {one.node_lost for one in due(now).state.parse_instance_reports()} == {True}
    assert due(now).digest != known.digest


def test_report_shows_shutting_down_as_soon_as_a_stop_is_requested(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    for desired, status, reported in (
        ("run", states.RUNNING, states.RUNNING),
        ("stop", states.RUNNING, states.SHUTTING_DOWN),
        ("stop", states.FAILED, states.FAILED),
    ):
        Deployment.objects.update(desired=desired, status=status)
        assert due().state.status == reported


def test_report_sequence_increases_even_if_the_clock_is_set_back(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    ahead = (time.time_ns() + 3600 * NS) // 1000
    Job.objects.update(sequence=ahead)
    told = []
    for _ in range(2):
        report = due()
        told.append(report.state.sequence)
        record_report_acknowledged(report, WANTED, timezone.now(), timezone.now() - timedelta(seconds=60))
    assert told == [ahead + 1, ahead + 2]


def test_report_stays_due_until_it_is_acknowledged(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    now = timezone.now()
    report = due(now)
    assert {one.name: one.observed.status for one in report.state.parse_instance_reports()} == {
        "one": "pending",
        "two": "pending",
    }
    record_report_acknowledged(report, WANTED, now, now)
    assert find_due_job_report(ID, now) is None
    assert find_due_job_report(ID, now + timedelta(seconds=NUMBERS.job_report_s + 1)) is not None
    Deployment.objects.update(status=states.RUNNING)
    assert due(now).digest != report.digest
    record_report_undelivered(Job.objects.get(), "away", now)
    record_report_undelivered(Job.objects.get(), "away", now)
    row = Job.objects.get()
    assert (row.tries, row.trouble) == (2, "away")
    assert row.next_at == now + timedelta(seconds=2 * NUMBERS.job_report_s)


def test_status_poll_makes_a_separate_report_unnecessary(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    now = timezone.now()
    answer = respond_with_job_report(ID, now)
    assert answer.status == states.COMMITTING
    assert find_due_job_report(ID, now) is None
    Deployment.objects.update(status=states.PROVISIONING)
    Allocation.objects.update(attempt=1, execution_id="x-1")
    assert find_due_job_report(ID, now) is None, "that a start has begun is told with what comes next"
    Allocation.objects.update(progress="pulling the image")
    assert due(now).state.sequence > answer.sequence
    respond_with_job_report(ID, now + timedelta(seconds=4))
    late = now + timedelta(seconds=NUMBERS.job_report_s + 1)
    assert find_due_job_report(ID, late) is not None, (
        "a question puts off no report: the job's lease may need it"
    )


def test_reports_are_retried_often_while_a_lease_lasts_and_then_back_off(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    now = timezone.now()
    allocate(other, lease_s=NUMBERS.job_lease_s, now=now)
    for _ in range(9):
        record_report_undelivered(Job.objects.get(), "away", now)
    assert Job.objects.get().next_at == now + timedelta(seconds=NUMBERS.job_lease_retry_s)
    over = now + timedelta(seconds=NUMBERS.job_lease_s + 1)
    record_report_undelivered(Job.objects.get(), "away", over)
    assert Job.objects.get().next_at == over + timedelta(seconds=NUMBERS.job_report_s * 2**9)


def test_expired_lease_shortens_the_stop_grace_period(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    now = timezone.now()
    allocate(other, lease_s=NUMBERS.job_lease_s, now=now)
    row = Allocation.objects.get(name="one")
    assert compute_stop_grace_s(row, now, NUMBERS.allocation_stop_grace_s) == NUMBERS.allocation_stop_grace_s
    over = now + timedelta(seconds=NUMBERS.job_lease_s + 1)
    assert compute_stop_grace_s(row, over, NUMBERS.allocation_stop_grace_s) == NUMBERS.lapse_stop_grace_s
    # What waits for its turn meanwhile has ended by the same time.
    assert (
        compute_stop_grace_s(
            row, over + timedelta(seconds=NUMBERS.sites_sweep_s), NUMBERS.allocation_stop_grace_s
        )
        == NUMBERS.lapse_stop_grace_s - 1
    )
    assert compute_stop_grace_s(row, over + timedelta(seconds=30), NUMBERS.allocation_stop_grace_s) == 0
    Job.objects.update(lease_s=0.0)
    assert compute_stop_grace_s(row, over, NUMBERS.allocation_stop_grace_s) == NUMBERS.allocation_stop_grace_s


@pytest.mark.parametrize(("lease_s", "lapsed"), [(NUMBERS.job_lease_s, True), (0.0, False)])
def test_report_states_when_the_job_ended_because_its_lease_expired(
    node: Node, other: Identity, lease_s: float, lapsed: bool
) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    now = timezone.now()
    allocate(other, lease_s=lease_s, now=now)
    limit_s = lease_s or NUMBERS.job_orphaned_s
    assert left_alone_for(limit_s + 1) == 1
    assert due(now).state.lease_over is lapsed


def test_loss_timeout_exceeds_the_time_a_provider_needs_to_stop_the_job() -> None:
    # A sweep finds the lease's end, and what is stopped takes its grace and a little.
    ends_s = NUMBERS.job_lease_s + NUMBERS.sites_sweep_s + NUMBERS.lapse_stop_grace_s
    assert NUMBERS.part_lost_s >= ends_s + 3
    assert NUMBERS.lapse_stop_grace_s < NUMBERS.allocation_stop_grace_s


def test_orchestrator_that_still_wants_the_job_can_change_its_lease(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    begun = timezone.now()
    allocate(other, lease_s=20.0, now=begun)

    def agreed() -> tuple[float, float]:
        job = Job.objects.get()
        return job.lease_s, (job.confirmed_at - begun).total_seconds()

    later = [begun + timedelta(seconds=number) for number in range(5)]
    jobs.record_job_confirmation(Job.objects.get(), later[1])
    assert agreed() == (20, 0)
    jobs.record_job_confirmation(Job.objects.get(), later[2], 20.0)
    assert agreed() == (20, 2)
    report = due(begun)
    record_report_acknowledged(report, WANTED, later[3], later[3])
    assert agreed() == (20, 3)
    record_report_acknowledged(report, Wanted(wanted=True, lease_s=0), later[3], later[3])
    jobs.record_job_confirmation(Job.objects.get(), later[4])
    assert agreed() == (0, 4)


@pytest.mark.parametrize(
    ("lease_s", "silent_s", "ends"),
    [(30.0, 40, True), (0.0, 40, False), (0.0, NUMBERS.job_orphaned_s + 1, True)],
)
def test_orphaned_job_ends_after_its_lease_or_the_orphan_timeout(
    node: Node, other: Identity, lease_s: float, silent_s: int, ends: bool
) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    allocate(other, lease_s=lease_s)
    assert left_alone_for(silent_s) == int(ends)
    assert Deployment.objects.get().stopping is ends


def test_job_of_a_removed_site_is_stopped_without_a_report(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    later = timezone.now() + timedelta(seconds=NUMBERS.job_report_s + 1)
    assert (left_alone_for(0), list_jobs_due_to_report(later)) == (0, [ID])
    record_agreement_end(other.did)
    assert (left_alone_for(0), list_jobs_due_to_report(later)) == (1, [])
    deployment = Deployment.objects.get()
    assert deployment.status == states.FAILED
    assert deployment.reason == "this site has ended its agreement with orchestrator"


def test_job_stops_when_its_site_has_ended_the_agreement(node: Node, other: Identity) -> None:
    bid(node, other, tree())
    commit(other, node, tree())
    allocate(other)
    agreement_ended_there.send(sender=None, site_did=other.did)
    assert Deployment.objects.get().stopping


def test_ensemble_part_contains_only_its_own_nodes_and_allocations() -> None:
    root = tree(edges=[], metadata={"name": "x"})
    root["allocations"]["far"] = factories.make_allocation("service")
    root["nodes"]["there"] = {"allocations": ["far"], "peer": "12D3KooWpinned"}
    ensemble, _ = parse_or_refuse(root)
    part = extract_ensemble_part(ensemble, ["there"])
    assert (list(part.nodes), list(part.allocations), part.nodes["there"].peer) == (["there"], ["far"], "")
    assert parse_ensemble_document(serialize_ensemble(part)).require_ensemble() == part


def test_work_of_other_sites_waits_behind_the_queue_unless_it_ends_in_time(
    node: Node, other: Identity
) -> None:
    """The machine has 2 cores. One core is in use, and somebody has waited for both for over an hour."""
    owner = factories.make_owner()
    for cores, queue in ((1, False), (2, True)):
        resources = {"cpu": {"cores": cores}, "ram": {"size": "1GiB"}, "disk": {"size": "1GiB"}}
        one = factories.make_ensemble({"secret": factories.make_allocation("service", resources=resources)})
        deployment_advance(factories.submit_ensemble(node, owner, one, queue=queue).pk)
    Deployment.objects.exclude(queued_at=None).update(queued_at=timezone.now() - timedelta(hours=2))
    (refused,) = respond_to_bid_request(other, asked_for(tree()), timezone.now())
    assert "kept for another deployment in the queue, which waits for 2 cores" in json.dumps(refused)
    short = tree(max_runtime="30m")
    bid(node, other, short, nonce=2)
    commit(other, node, short, epoch=2)
    allocate(other, 2)
    deployment_advance(ID)
    for row in Allocation.objects.filter(deployment=ID):
        factories.started(row)
    assert deployment_advance(ID) == states.RUNNING
    # It holds to what it announced. Its orchestrator counts from the deadline at the latest.
    deadline = Deployment.objects.get(pk=ID).deadline_at
    assert stop_overdue_deployments(node, deadline + timedelta(minutes=29)) == 0
    assert stop_overdue_deployments(node, deadline + timedelta(minutes=31)) == 1
