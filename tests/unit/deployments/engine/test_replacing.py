"""Redeployable instances that a provider has lost or stopped are placed again, and never run twice."""

from datetime import datetime, timedelta

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import request_allocation_stop
from deployments.models import Allocation, BidRequest, Deployment, Part
from deployments.remote.rules import LOST_TIMEOUT
from deployments.rules import states
from deployments.rules.failures import Cause
from node.peers.exclusions import record_agreement_end
from tests.support.deployments import factories
from tests.support.deployments.fake_provider import (
    FakeProvider,
    again,
    collect_bids,
    deliver_report,
    hand_over_instance,
    make_messages_due,
    simulate_silence,
    start_remote_deployment,
    step_parts,
)
from tests.support.node.messaging import LocalSite

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
MOMENT = timedelta(seconds=1)


def reconnect_site(deployment: Deployment, there: FakeProvider) -> None:
    """Let the lost site be back and have ended what it had: it may bid again, and does."""
    there.status = "Failed"
    make_messages_due(deployment)
    BidRequest.objects.update(created_at=timezone.now() - timedelta(seconds=NUMBERS.replace_pause_s + 1))
    there.status = "Provisioning"
    deployment_advance(deployment.pk)
    collect_bids(deployment)


def lose_sites(deployment: Deployment) -> None:
    """Let nothing be heard of its sites for so long that they count as lost."""
    simulate_silence(LOST_TIMEOUT + MOMENT)


def list_placed(deployment: Deployment) -> list[str]:
    """Return the names of the instances that are not retired."""
    return sorted(deployment.instances.exclude(desired="retire").values_list("name", flat=True))


def get_last_commit(there: FakeProvider) -> dict[str, int]:
    """Return the allocations of the last commit, with their earlier attempts."""
    if "Instances" in there.committed:
        return {
            instance["Name"]: instance["Attempts"]
            for instance in there.committed["Instances"]
            if instance["Desired"] == "hold"
        }
    return {
        name: there.committed["Attempts"].get(name, 0)
        for name in there.committed["Ensemble"]["V1"]["allocations"]
    }


def test_lost_site_is_reported_once_and_its_instance_is_redeployed(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment = start_remote_deployment(here, there, spec={"failure_recovery": "redeploy"})
    assert simulate_silence(MOMENT) == []
    Allocation.objects.update(attempt=3)
    lose_sites(deployment)
    lose_sites(deployment)
    assert deployment.events.filter(kind="recovery", text__contains="silent for").count() == 1
    assert again(deployment).status == states.UPDATING
    part = Part.objects.get(epoch=1)
    assert part.state == Part.State.REVERTING
    request = BidRequest.objects.latest("pk")
    assert (request.round, request.asked) == (2, [])
    assert not list_placed(deployment)
    reconnect_site(deployment, there)
    step_parts(deployment)
    assert again(deployment).status == states.RUNNING
    row = deployment.allocations.get()
    assert (row.node.site, row.round, row.replaces.round) == (there.other.did, 3, 1)
    assert get_last_commit(there) == {"one": 3}


@pytest.mark.parametrize("by", ["here", "there"])
def test_instances_on_a_lost_site_fail_once_either_side_ends_the_agreement(
    here: LocalSite, there: FakeProvider, by: str
) -> None:
    deployment = start_remote_deployment(here, there)
    lose_sites(deployment)
    assert again(deployment).status == states.RUNNING
    if by == "here":
        record_agreement_end(there.other.did)
    else:
        there.refuses["state"] = Refusal("peer_ended", "that site has ended it", status=403)
        make_messages_due(deployment)
    lose_sites(deployment)
    row = Allocation.objects.get()
    assert (row.status, row.reason) == ("failed", "agreement_ended")
    assert row.detail.startswith("this site has ended") is (by == "here")
    assert (again(deployment).status, deployment.shown) == (states.FAILED, "agreement_ended")


def test_redeployed_instance_gets_a_new_deadline(here: LocalSite, there: FakeProvider) -> None:
    deployment = start_remote_deployment(here, there, spec={"failure_recovery": "redeploy"})
    now = timezone.now()
    Deployment.objects.update(deadline_s=3600, deadline_at=now - timedelta(hours=2))
    lose_sites(deployment)
    reconnect_site(deployment, there)
    step_parts(deployment)
    assert datetime.fromisoformat(there.committed["Deadline"]) >= now + timedelta(hours=1)
    assert again(deployment).deadline_at == now - timedelta(hours=2)


def test_instance_that_failed_earlier_is_not_redeployed_with_a_lost_one(
    here: LocalSite, there: FakeProvider
) -> None:
    allocations = {name: factories.make_allocation("service") for name in ("one", "two")}
    nodes = {
        "n": {"allocations": ["one"], "failure_recovery": "redeploy"},
        "m": {"allocations": ["two"]},
    }
    there.states = {"one": "running", "two": "running"}
    deployment = start_remote_deployment(here, there, allocations=allocations, nodes=nodes)
    hand_over_instance(deployment, "two")
    Allocation.objects.filter(name="two").update(status="failed", reason=Cause.STOPPED_THERE, leased=False)
    lose_sites(deployment)
    deployment_advance(deployment.pk)
    assert again(deployment).status == states.UPDATING
    assert list_placed(deployment) == ["two"]


def test_instance_whose_launch_lease_expired_is_placed_again(here: LocalSite, there: FakeProvider) -> None:
    deployment = start_remote_deployment(here, there)
    there.status, there.states, there.lapsed = "Failed", {"one": "terminated"}, True
    make_messages_due(deployment)
    assert again(deployment).status == states.UPDATING
    there.states, there.lapsed = {"one": "running"}, False
    reconnect_site(deployment, there)
    step_parts(deployment)
    assert again(deployment).status == states.RUNNING
    assert deployment.allocations.get().round > 1
    # A stop by the provider's owner is final.
    there.status, there.states = "Failed", {"one": "terminated"}
    make_messages_due(deployment)
    deployment_advance(deployment.pk)
    assert again(deployment).status == states.FAILED


def test_site_silent_between_commit_and_start_is_lost_after_the_longer_timeout(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment = start_remote_deployment(here, there, spec={"failure_recovery": "redeploy"})
    lose_sites(deployment)
    reconnect_site(deployment, there)
    there.last = "commit"
    step_parts(deployment)
    part = Part.objects.latest("pk")
    assert (part.state, again(deployment).status) == (Part.State.ALLOCATING, states.UPDATING)

    def get_state_after_silence(seconds: float) -> str:
        """Return what has become of it when it was not heard of for so long."""
        heard_at = timezone.now() - timedelta(seconds=seconds)
        Part.objects.filter(pk=part.pk).update(heard_at=heard_at, next_at=heard_at)
        there.other.failures, there.told = [], []
        deployment_advance(deployment.pk)
        step_parts(deployment)
        return Part.objects.get(pk=part.pk).state

    assert (get_state_after_silence(NUMBERS.part_lost_s + 1), there.told) == (Part.State.ALLOCATING, [])
    late_s = 2 * NUMBERS.part_lost_s + NUMBERS.part_ask_timeout_s + 1
    there.status = "Failed"
    assert (get_state_after_silence(late_s), there.told) == (Part.State.ENDED, ["revert"])
    assert not list_placed(deployment)


def test_next_round_is_delayed_if_a_provider_stops_a_redeployed_instance_at_once(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment = start_remote_deployment(here, there, spec={"failure_recovery": "redeploy"})
    lose_sites(deployment)
    reconnect_site(deployment, there)
    there.states = {"one": "pending"}
    step_parts(deployment)
    assert again(deployment).status == states.UPDATING
    rounds = BidRequest.objects.count()
    there.states = {"one": "terminated"}
    deliver_report(there, deployment, there.report(deployment.pk, Status="Failed"))
    deployment_advance(deployment.pk)
    assert not list_placed(deployment)
    assert BidRequest.objects.count() == rounds


def test_report_from_a_lost_site_clears_its_lost_mark(here: LocalSite, there: FakeProvider) -> None:
    deployment = start_remote_deployment(here, there)
    lose_sites(deployment)
    assert Part.objects.get().lost_at is not None
    deployment_advance(deployment.pk)
    assert again(deployment).status == states.RUNNING
    deliver_report(there, deployment)
    assert Part.objects.get().lost_at is None
    assert deployment.events.filter(text__contains="reports again").exists()


def test_instance_is_redeployed_if_a_status_poll_reveals_its_end(
    here: LocalSite, there: FakeProvider
) -> None:
    """No report follows if the response to a poll already contains the end."""
    deployment = start_remote_deployment(here, there, spec={"failure_recovery": "redeploy"})
    there.status, there.states = "Failed", {"one": "terminated"}
    make_messages_due(deployment)
    assert again(deployment).status == states.UPDATING


def test_timeline_reports_the_loss_and_return_of_a_provider_machine(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment = start_remote_deployment(here, there)

    def report_node_lost(lost: bool) -> str:
        report = there.report(deployment.pk, 1)
        report["Allocations"][0]["node_lost"] = lost
        deliver_report(there, deployment, report)
        return Allocation.objects.select_related("node").get().standing

    assert [report_node_lost(True), report_node_lost(True), report_node_lost(False)] == [
        "node lost",
        "node lost",
        "running",
    ]
    assert again(deployment).status == states.RUNNING
    notices = list(deployment.events.filter(kind="notice").values_list("text", flat=True))
    assert [("is lost" in text, "is back" in text) for text in notices] == [(True, False), (False, True)]


def test_completed_task_is_redeployed_only_with_its_ensemble_node(
    here: LocalSite, there: FakeProvider
) -> None:
    allocations = {
        "one": factories.make_allocation(),
        "two": factories.make_allocation(),
        "three": factories.make_allocation("service"),
    }
    nodes = {
        "n": {"allocations": ["one", "three"], "failure_recovery": "redeploy"},
        "m": {"allocations": ["two"]},
    }
    there.states = {"one": "completed", "two": "completed", "three": "running"}
    deployment = start_remote_deployment(here, there, allocations=allocations, nodes=nodes)
    lose_sites(deployment)
    assert again(deployment).status == states.UPDATING
    assert list_placed(deployment) == ["two"]


def test_manually_stopped_remote_instance_is_not_redeployed(here: LocalSite, there: FakeProvider) -> None:
    deployment = start_remote_deployment(here, there, spec={"failure_recovery": "redeploy"})
    there.odd["shutdown"] = {"OK": True}
    request_allocation_stop(Allocation.objects.get(), actor=here.root.did, name="root")
    there.states, there.status = {"one": "terminated"}, "Completed"
    deliver_report(there, deployment)
    lose_sites(deployment)
    assert again(deployment).status == states.COMPLETED
    assert Allocation.objects.get().status == "terminated"
