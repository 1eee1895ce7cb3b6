"""The orchestrator's end of a part that changes: it sends what it wants until the site reports that generation."""

from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_peer_identity
from deployments.bids.services.rounds import build_site_bid_request
from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import (
    request_allocation_restart,
    request_allocation_start,
    request_allocation_stop,
)
from deployments.models import Allocation, BidRequest, Deployment, Part
from deployments.remote.rules import LOST_TIMEOUT
from deployments.remote.services.routing import route_to_allocation
from deployments.removal import services
from deployments.rules import states
from deployments.rules.paths import build_ensemble_path
from deployments.secrets import behaviors
from deployments.secrets.behaviors import AllocationSecretsRequest
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from deployments.uploads import behaviors as files
from deployments.uploads import site_downloads
from deployments.uploads.messages import JobPartsRequest
from node.actors.registry import Call
from node.models import Peer
from node.peers.rules.delivery import Unreachable
from tests.support.deployments import factories
from tests.support.deployments.fake_provider import (
    FakeJob,
    FakeProvider,
    again,
    collect_bids,
    deliver_report,
    make_messages_due,
    offer_capacity,
    simulate_silence,
    start_remote_deployment,
    step_parts,
)
from tests.support.deployments.remote_pair import pair
from tests.support.deployments.updates import change_ensemble
from tests.support.node.messaging import LocalSite
from workers.results.remote import request_version

__all__ = ["pair"]

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
ANN = {"actor": "did:key:zAnn", "name": "ann"}


def current(name: str) -> Allocation:
    return Allocation.objects.select_related("node").get(name=name, current=True)


def wishes(there: FakeProvider, deployment: Deployment) -> dict[tuple[str, int], str]:
    return {key: one["Desired"] for key, one in there.jobs[deployment.pk].instances.items()}


def untouched(name: str) -> bool:
    row = current(name)
    return (row.status, row.desired, row.round, row.attempt) == ("running", "run", 1, 1)


def stopped(there: FakeProvider, deployment: Deployment, name: str) -> None:
    request_allocation_stop(current(name), **ANN)
    there.states[name] = "terminated"
    step_parts(deployment)


def given_back(there: FakeProvider, deployment: Deployment) -> None:
    """Let the site end `one` because the guest hours of its node are over."""
    report = there.report(deployment.pk)
    (one,) = (row for row in report["Allocations"] if row["name"] == "one")
    one |= {
        "status": "terminated",
        "given_back": "guest hours are over",
        "wanted": False,
    }
    deliver_report(there, deployment, report)
    deployment_advance(deployment.pk)
    step_parts(deployment)


def test_launch_sends_three_part_messages_and_then_only_polls(pair: Deployment, there: FakeProvider) -> None:
    assert there.told == ["request", "commit", "allocate", "part"]
    assert ["Ensemble" in one.payload() for one in there.other.seen[1:]] == [True, False, False]
    assert {key[0]: one["Leased"] for key, one in there.jobs[pair.pk].instances.items()} == {
        "one": True,
        "two": False,
    }
    make_messages_due(pair)
    assert there.told[4:] == ["state"]


def test_repeated_and_late_reports_change_nothing(pair: Deployment, there: FakeProvider) -> None:
    late = there.report(pair.pk)
    stopped(there, pair, "one")
    before = list(Allocation.objects.values()), Part.objects.values("generation", "observed_generation").get()
    for report in (late, there.report(pair.pk), late):
        assert deliver_report(there, pair, report) == ""
    assert (
        list(Allocation.objects.values()),
        Part.objects.values("generation", "observed_generation").get(),
    ) == before


def test_desired_state_is_delivered_after_a_network_outage(pair: Deployment, there: FakeProvider) -> None:
    there.other.failures = [Unreachable("connect", "nobody listens")] * 9
    stopped(there, pair, "two")
    assert (current("two").status, wishes(there, pair)["two", 1]) == ("running", "run")
    there.other.failures = []
    make_messages_due(pair)
    assert (current("two").status, untouched("one")) == ("terminated", True)


def test_site_behind_the_current_generation_is_retried_after_a_delay(
    pair: Deployment, there: FakeProvider
) -> None:
    there.odd["part"], there.told = there.report(pair.pk), []
    answer = there.other.answer

    def bounded(envelope: Any) -> Any:
        assert len(there.told) < 5, "it is asked without a pause"
        return answer(envelope)

    there.other.answer = bounded
    stopped(there, pair, "two")
    assert (there.told, Part.objects.get().behind) == (["part"], True)


def test_stop_and_start_are_attempts_of_one_instance(pair: Deployment, there: FakeProvider) -> None:
    stopped(there, pair, "two")
    ended = there.report(pair.pk)
    request_allocation_start(current("two"), **ANN)
    deliver_report(there, pair, ended)
    assert current("two").status == "pending", "the earlier end does not end the next attempt"
    there.states["two"] = "running"
    step_parts(pair)
    assert (current("two").status, current("two").attempt, untouched("one")) == ("running", 2, True)
    assert (Allocation.objects.count(), BidRequest.objects.count(), again(pair).status) == (
        2,
        1,
        states.RUNNING,
    )


def test_the_last_instance_starts_again_in_the_same_part(here: LocalSite, there: FakeProvider) -> None:
    deployment = start_remote_deployment(here, there)
    there.status = "Completed"
    stopped(there, deployment, "one")
    assert (again(deployment).status, Part.objects.get().state) == (states.COMPLETED, Part.State.ENDED)
    request_allocation_start(current("one"), **ANN)
    there.status, there.states = "Running", {"one": "running"}
    step_parts(deployment)
    assert (again(deployment).status, Allocation.objects.get().attempt) == (states.RUNNING, 2)
    assert BidRequest.objects.count() == 1


def test_a_restart_asks_for_the_next_attempt_once(pair: Deployment, there: FakeProvider) -> None:
    request_allocation_restart(current("two"), **ANN)
    step_parts(pair)
    assert (there.jobs[pair.pk].instances["two", 1]["DesiredAttempt"], current("two").attempt) == (2, 2)
    assert not current("two").restarting and untouched("one")


def test_instance_given_back_by_a_site_rejoins_its_part_beside_the_other(
    pair: Deployment, there: FakeProvider
) -> None:
    given_back(there, pair)
    assert (again(pair).status, untouched("two")) == (states.UPDATING, True)
    collect_bids(pair)
    step_parts(pair)
    assert (again(pair).status, untouched("two"), current("one").round) == (states.RUNNING, True, 2)
    assert wishes(there, pair) == {("two", 1): "run", ("one", 2): "run"}


def test_a_refused_addition_leaves_the_running_instance_alone(pair: Deployment, there: FakeProvider) -> None:
    given_back(there, pair)
    there.refuses["commit"] = Refusal("shortage", "somebody was quicker", status=409)
    collect_bids(pair)
    step_parts(pair)
    assert (again(pair).status, untouched("two")) == (states.UPDATING, True)
    assert "somebody was quicker" in pair.reason
    part = Part.objects.get()
    assert (part.state, part.behind, wishes(there, pair)["two", 1]) == (Part.State.ALLOCATED, False, "run")


def test_only_leased_instances_of_a_lost_site_are_moved(
    here: LocalSite, pair: Deployment, there: FakeProvider
) -> None:
    offer_capacity(here)
    there.other.failures = [Unreachable("connect", "nobody listens")] * 99
    simulate_silence(LOST_TIMEOUT + timedelta(seconds=1))
    assert (current("one").node, untouched("two")) == (here.node, True)
    there.other.failures = []
    assert deliver_report(there, pair) == ""
    step_parts(pair)
    assert wishes(there, pair) == {("one", 1): "retire", ("two", 1): "run"}


def test_instance_started_through_its_inbox_is_shown_as_running(
    pair: Deployment, there: FakeProvider
) -> None:
    stopped(there, pair, "two")
    there.states["two"] = "running"
    there.jobs[pair.pk].instances["two", 1] |= {"Desired": "run", "DesiredAttempt": 2}
    make_messages_due(pair)
    assert (current("two").status, current("two").stopping, Part.objects.get().behind) == (
        "running",
        False,
        False,
    )


@pytest.mark.parametrize("ahead", [0, 5], ids=["the same generation", "a later generation"])
def test_restored_orchestrator_retires_instances_missing_from_its_backup(
    pair: Deployment, there: FakeProvider, ahead: int
) -> None:
    job = there.jobs[pair.pk]
    job.generation += ahead
    job.instances["three", 4] = job.instances["two", 1] | {"Name": "three", "Round": 4}
    deliver_report(there, pair)
    step_parts(pair)
    assert wishes(there, pair) == {("one", 1): "run", ("two", 1): "run", ("three", 4): "retire"}
    assert (untouched("one"), untouched("two"), Part.objects.get().behind) == (True, True, False)


def test_restored_provider_is_sent_the_part_again(pair: Deployment, there: FakeProvider) -> None:
    job = there.jobs[pair.pk]
    backup = FakeJob(job.epoch, job.generation, dict(job.instances))
    stopped(there, pair, "two")
    there.jobs[pair.pk], there.states["two"] = backup, "running"
    deliver_report(there, pair)
    step_parts(pair)
    assert (wishes(there, pair)["two", 1], current("two").status, untouched("one")) == (
        "stop",
        "terminated",
        True,
    )


def test_instance_missing_at_a_restored_provider_counts_as_failed(
    pair: Deployment, there: FakeProvider
) -> None:
    there.jobs.clear()
    there.refuses["state"] = Refusal("not_authorized", "it has no right to that ensemble", status=403)
    for _ in range(2):
        make_messages_due(pair)
    assert (current("two").status, current("two").detail) == ("failed", "its site no longer has it")
    assert again(pair).status == states.UPDATING  # `one` is redeployed


def test_after_the_token_expires_an_instance_can_stop_but_not_start(
    pair: Deployment, there: FakeProvider
) -> None:
    there.refuses["part"] = Refusal("not_authorized", "the token has expired", status=403)
    there.odd["shutdown"] = {"OK": True}
    request_allocation_stop(current("two"), **ANN)
    step_parts(pair)
    make_messages_due(pair)
    assert there.other.seen[-2].payload() == {"Epoch": 1, "AllocName": "m.two~1"}
    there.states["two"] = "terminated"
    deliver_report(there, pair)
    request_allocation_start(current("two"), **ANN)
    step_parts(pair)
    two = Allocation.objects.get(name="two", round=1)
    assert (two.status, two.reason, "token has expired" in two.detail, untouched("one")) == (
        "failed",
        "refused",
        True,
        True,
    )


def test_a_site_that_refuses_the_stop_learns_from_its_report_that_the_job_is_over(
    pair: Deployment, there: FakeProvider
) -> None:
    there.refuses["part"] = Refusal("not_authorized", "the token has expired", status=403)
    request_deployment_stop(pair, StopRequested("alice"))
    deployment_advance(pair.pk)
    assert deliver_report(there, pair) == ""  # the part is under way
    step_parts(pair)
    assert "is over" in deliver_report(there, pair)


def test_a_successor_runs_there_only_when_it_is_prepared_and_its_predecessor_has_ended(
    here: LocalSite, there: FakeProvider
) -> None:
    old = start_remote_deployment(here, there)
    new = factories.submit_ensemble(here.node, here.root, old.ensemble, name=old.name, replace_same=True)
    deployment_advance(new.pk)
    collect_bids(new)
    step_parts(new)
    assert (wishes(there, new), again(old).stopping) == ({("one", 1): "standby"}, False)
    there.prepared = True
    make_messages_due(new)
    deployment_advance(old.pk)
    step_parts(old)
    make_messages_due(new)
    assert (again(old).status, wishes(there, new)) == (states.SHUTTING_DOWN, {("one", 1): "standby"})
    there.status = "Completed"
    make_messages_due(old)
    there.status = "Running"
    deployment_advance(new.pk)
    step_parts(new)
    assert (again(new).status, wishes(there, new)) == (states.RUNNING, {("one", 1): "run"})


def test_a_deleted_deployment_stays_until_its_provider_knows_that_it_may_drop_the_containers(
    here: LocalSite, there: FakeProvider
) -> None:
    execution = {"type": "docker", "image": "web:1", "keep_container": True}
    one = factories.make_allocation("service", executor="docker", execution=execution)
    deployment = start_remote_deployment(here, there, allocations={"one": one})
    there.status = "Completed"
    stopped(there, deployment, "one")
    assert wishes(there, deployment) == {("one", 1): "stop"}
    services.delete_ended_deployments([deployment.pk], actor="")
    assert services.purge_deleted_deployments(lambda key: None) == 0
    step_parts(deployment)
    assert (wishes(there, deployment), services.purge_deleted_deployments(lambda key: None)) == (
        {("one", 1): "retire"},
        1,
    )


def test_messages_name_the_round_of_an_instance(
    here: LocalSite, pair: Deployment, there: FakeProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    given_back(there, pair)
    collect_bids(pair)
    step_parts(pair)
    there.odd |= {"logs": {}, "exec": {}, "version": {}}
    for row in Allocation.objects.filter(name="one"):
        for what in ("logs", "exec"):
            route_to_allocation(row, what, {})
        request_version(row, there.other.did)
        assert {one.payload()["AllocName"] for one in there.other.seen[-3:]} == {f"n.one~{row.round}"}
    # Both may wait for their start at once.
    Allocation.objects.filter(name="one").update(status="pending")
    given: list[int] = []
    monkeypatch.setattr(behaviors, "record_secrets_for_masking", lambda row, values: given.append(row.round))
    path = f"{build_ensemble_path(pair.pk)}/secrets"
    call = Call(ensure_peer_identity(there.other.did), here.node, timezone.now(), source="peer", path=path)
    for number in (2, 1):
        behaviors.ensemble_secrets(call, AllocationSecretsRequest(epoch=1, alloc_name=f"n.one~{number}"))
    assert given == [2, 1]


def test_files_are_served_to_a_standby_instance_but_not_to_an_ended_one(
    here: LocalSite, pair: Deployment, there: FakeProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    digest = "ab" * 32
    store = SimpleNamespace(
        is_chunk_in_bundle=lambda bundle, chunk: True,
        read=lambda chunk: b"data",
        predict_missing_chunks=lambda *_: [],
    )
    monkeypatch.setattr(site_downloads, "locate_bundle_store", lambda owner, bundle: store)
    spec = {"execution": {"params": {"files": [{"bundle": digest}]}}}
    Allocation.objects.filter(name="one").update(
        spec=spec, current=False, desired="standby", status="pending"
    )
    path = f"{build_ensemble_path(pair.pk)}/files"
    call = Call(ensure_peer_identity(there.other.did), here.node, timezone.now(), source="peer", path=path)
    asked = JobPartsRequest(epoch=1, bundle=digest, chunks=[digest])
    assert len(files.ensemble_files(call, asked).chunks) == 1
    Allocation.objects.filter(name="one").update(status="terminated")
    with pytest.raises(Refusal, match="not found"):
        files.ensemble_files(call, asked)


def test_start_cancels_the_pending_stop_of_the_last_instance(here: LocalSite, there: FakeProvider) -> None:
    deployment = start_remote_deployment(here, there)
    request_allocation_stop(current("one"), **ANN)
    step_parts(deployment)
    request_allocation_start(current("one"), **ANN)
    ended = there.report(deployment.pk, Status="Completed")
    ended["Allocations"][0]["status"] = "terminated"
    deliver_report(there, deployment, ended)
    step_parts(deployment)
    row = Allocation.objects.get()
    assert (again(deployment).status, row.status, row.attempt) == (states.RUNNING, "running", 2)


def updated(deployment: Deployment) -> BidRequest:
    """Change the service `one` of the `pair`, and collect the bids for that."""
    allocations = {"one": factories.make_allocation("service", execution={"type": "process", "cmd": ["new"]})}
    nodes = {"n": {"allocations": ["one"], "failure_recovery": "redeploy"}, "m": {"allocations": ["two"]}}
    change_ensemble(
        deployment,
        {"allocations": allocations | {"two": factories.make_allocation("service")}, "nodes": nodes},
    )
    deployment_advance(deployment.pk)
    return collect_bids(deployment)


def test_outdated_instances_are_named_only_in_direct_requests_to_their_site(pair: Deployment) -> None:
    request, peer = updated(pair), Peer.objects.get()
    told = {"Outdated": {"Instances": ["one~1"], "Back": False}}
    assert build_site_bid_request(request, peer) == request.request | told
    assert "Outdated" not in request.request  # which is what gossip publishes


def test_instance_waits_for_the_blocking_instances_reported_by_its_site(
    pair: Deployment, there: FakeProvider
) -> None:
    updated(pair)
    step_parts(pair)
    there.prepared = True
    report = there.report(pair.pk)
    [new] = (one for one in report["Allocations"] if one["round"] == 2)
    new |= {"in_way": ["one", "elsewhere", 7], "gap": "no room"}
    deliver_report(there, pair, report)
    deployment_advance(pair.pk)
    row = Allocation.objects.get(round=2)
    assert (row.blocked_by, row.blocked_reason, row.desired, current("one").desired) == (
        ["one"],
        "no room",
        "standby",
        "retire",
    )
