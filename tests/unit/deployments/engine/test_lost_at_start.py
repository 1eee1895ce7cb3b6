"""If a site is lost during a launch, the whole launch is undone and placed again, and nothing runs twice."""

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, BidRequest, Deployment, Part
from deployments.remote.rules import LOST_TIMEOUT, LOST_TIMEOUT_WHILE_STARTING
from deployments.remote.services.part_messages import find_due_part_message
from deployments.rules import states
from node.peers.rules.delivery import Unreachable
from tests.support.deployments import factories
from tests.support.deployments.fake_provider import (
    FakeProvider,
    again,
    collect_bids,
    hand_over_instance,
    make_messages_due,
    offer_capacity,
    start_remote_deployment,
    step_parts,
    submit_deployment,
)
from tests.support.deployments.fake_provider import simulate_silence as silent_for
from tests.support.node.messaging import LocalSite

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
MOMENT = timedelta(seconds=1)


def simulate_silence(deployment: Deployment, since: timedelta) -> Part:
    """Let the sites not be heard of for so long, and return the part."""
    heard_at = timezone.now() - since
    Part.objects.update(heard_at=heard_at, next_at=heard_at)
    step_parts(deployment)
    silent_for(since)
    step_parts(deployment)
    return Part.objects.get()


@pytest.mark.parametrize(("last", "state"), [("commit", "allocating"), ("allocate", "allocated")])
def test_site_lost_after_its_commit_is_replaced_once_its_lease_has_expired(
    here: LocalSite, there: FakeProvider, last: str, state: str
) -> None:
    there.last, there.states = last, {"one": "pending"}
    deployment = submit_deployment(here)
    collect_bids(deployment)
    step_parts(deployment)
    assert Part.objects.get().state == state
    offer_capacity(here)
    there.told = []
    assert simulate_silence(deployment, LOST_TIMEOUT + MOMENT).state == state
    assert simulate_silence(deployment, LOST_TIMEOUT_WHILE_STARTING + MOMENT).state == Part.State.REVERTING
    assert again(deployment).status == states.PROVISIONING
    row = deployment.allocations.get()
    assert (row.node, bool(row.execution_id)) == (here.node, True)
    assert "was lost" in BidRequest.objects.latest("pk").unanswered[there.other.did]


def test_local_instances_stop_before_the_launch_is_placed_again(here: LocalSite, there: FakeProvider) -> None:
    offer_capacity(here)
    there.states = {"one": "pending"}
    allocations = {name: factories.make_allocation("service") for name in ("one", "two")}
    nodes = {
        "n": {"allocations": ["one"], "peer": there.peer_id},
        "m": {"allocations": ["two"], "peer": here.node.peer_id},
    }
    deployment = submit_deployment(here, allocations=allocations, nodes=nodes)
    collect_bids(deployment)
    step_parts(deployment)
    own = Allocation.objects.get(name="two")
    factories.started(own)
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    Allocation.objects.filter(pk=own.pk).update(desired_attempt=2, desired_reason="asked for by root")
    there.other.failures = [Unreachable("connect", "nobody listens")] * 99
    assert simulate_silence(deployment, LOST_TIMEOUT_WHILE_STARTING + MOMENT).state == Part.State.REVERTING
    there.other.failures, there.status = [], "Failed"
    make_messages_due(deployment)
    own.refresh_from_db()
    assert not own.restart_why
    assert (own.status, own.stopping, BidRequest.objects.count()) == ("running", True, 1)
    factories.report_ended(own, "stopped", None)
    deployment_advance(deployment.pk)
    # It has ended what it had, so it may bid again.
    assert BidRequest.objects.latest("pk").asked == [there.other.did]
    there.status, there.states = "Provisioning", {"one": "running"}
    collect_bids(deployment)
    step_parts(deployment)
    own = deployment.allocations.get(name="two")
    assert (own.attempt, bool(own.execution_id)) == (2, True)
    factories.started(own)
    assert deployment_advance(deployment.pk) == states.RUNNING


def is_lease_lifted(there: FakeProvider) -> bool:
    """Return whether the last message has left the site without a lease for anything."""
    last = there.other.seen[-1].payload()
    return not any(instance["Leased"] for instance in last["Instances"])


def get_poll_lease_s(part: Part, since: timedelta = timedelta()) -> Any:
    """Return the lease that a status poll would grant now."""
    now = timezone.now()
    Part.objects.filter(pk=part.pk).update(heard_at=now - since, next_at=now - since)
    message = find_due_part_message(
        Part.objects.select_related("deployment__orchestrator").get(pk=part.pk), now
    )
    assert message is not None
    return message.payload.get("LeaseSeconds")


def test_remote_instances_are_leased_until_the_launch_is_complete(
    here: LocalSite, there: FakeProvider
) -> None:
    there.states = {"one": "pending"}
    deployment = submit_deployment(here)
    collect_bids(deployment)
    step_parts(deployment)
    part = Part.objects.get()
    assert again(deployment).status == states.PROVISIONING
    assert get_poll_lease_s(part) == NUMBERS.job_lease_s
    assert get_poll_lease_s(part, LOST_TIMEOUT + MOMENT) is None
    there.states = {"one": "running"}
    make_messages_due(deployment)
    assert is_lease_lifted(there)
    assert get_poll_lease_s(part) == get_poll_lease_s(part, LOST_TIMEOUT + MOMENT) == NUMBERS.job_lease_s


def test_status_polls_do_not_renew_the_lease_of_a_redeployable_instance(
    here: LocalSite, there: FakeProvider
) -> None:
    start_remote_deployment(here, there, spec={"failure_recovery": "redeploy"})
    assert get_poll_lease_s(Part.objects.get()) is None


def test_launch_needs_a_recent_provider_report_to_become_running(
    here: LocalSite, there: FakeProvider
) -> None:
    """A disconnected provider stops its part when the lease expires, and only a launch would place it again."""
    there.states = {"one": "pending"}
    deployment = submit_deployment(here)
    collect_bids(deployment)
    step_parts(deployment)
    Allocation.objects.update(status="running")
    cut = timezone.now() - timedelta(seconds=NUMBERS.job_lease_s / 2) - MOMENT
    Part.objects.update(heard_at=cut)
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    there.states, there.told = {"one": "running"}, []
    make_messages_due(deployment)
    assert again(deployment).status == states.RUNNING
    # The second one lifts the lease.
    assert (len(there.told), there.told[0], is_lease_lifted(there)) == (2, "state", True)


def test_silent_site_with_a_completed_part_does_not_delay_completion(
    here: LocalSite, there: FakeProvider
) -> None:
    there.states = {"one": "pending"}
    deployment = submit_deployment(here, allocations={"one": factories.make_allocation()})
    collect_bids(deployment)
    step_parts(deployment)
    Allocation.objects.update(status="completed")
    Part.objects.update(heard_at=timezone.now() - LOST_TIMEOUT)
    assert deployment_advance(deployment.pk) == states.COMPLETED


@pytest.mark.parametrize("completed", [False, True])
def test_lost_site_restarts_the_launch_only_if_its_part_is_unfinished(
    here: LocalSite, there: FakeProvider, completed: bool
) -> None:
    there.states = {"one": "completed" if completed else "running"}
    offer_capacity(here)
    allocations = {name: factories.make_allocation() for name in ("one", "two")}
    nodes = {
        "n": {"allocations": ["one"], "peer": there.peer_id},
        "m": {"allocations": ["two"], "peer": here.node.peer_id},
    }
    deployment = submit_deployment(here, allocations=allocations, nodes=nodes)
    collect_bids(deployment)
    step_parts(deployment)
    there.other.failures = [Unreachable("connect", "nobody listens")] * 99
    simulate_silence(deployment, LOST_TIMEOUT_WHILE_STARTING + MOMENT)
    assert Allocation.objects.get(name="two", round=1).stopping is not completed


def test_rounds_without_a_lost_site_do_not_count_towards_the_retry_limit(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment = submit_deployment(here)
    collect_bids(deployment)
    # As if it had waited in the queue before.
    Deployment.objects.update(attempt=NUMBERS.rounds_ended_there_max)
    BidRequest.objects.update(round=NUMBERS.rounds_ended_there_max)
    Part.objects.update(epoch=NUMBERS.rounds_ended_there_max)
    Allocation.objects.update(round=NUMBERS.rounds_ended_there_max)
    there.status, there.states = "Failed", {"one": "terminated"}
    step_parts(deployment)
    assert again(deployment).status == states.PREPARING


def submit_to_two_sites(here: LocalSite) -> tuple[Deployment, Part]:
    """Return a deployment whose bids are decided, and the part of a second site, whose answers the test writes."""
    allocations = {name: factories.make_allocation("service") for name in ("one", "two")}
    nodes = {"n": {"allocations": ["one"]}, "m": {"allocations": ["two"]}}
    deployment = submit_deployment(here, allocations=allocations, nodes=nodes)
    collect_bids(deployment)
    return deployment, hand_over_instance(deployment, "two")


def test_site_that_committed_long_before_the_others_gets_the_start_request(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment, slow = submit_to_two_sites(here)
    step_parts(deployment)
    assert there.told[-1] == "commit"
    Part.objects.update(heard_at=timezone.now() - LOST_TIMEOUT - MOMENT)
    Part.objects.filter(pk=slow.pk).update(state=Part.State.COMMITTED, observed_generation=1)
    deployment_advance(deployment.pk)
    step_parts(deployment)
    assert "allocate" in there.told


def test_commit_is_sent_after_long_orchestrator_downtime(here: LocalSite, there: FakeProvider) -> None:
    deployment = submit_deployment(here)
    collect_bids(deployment)
    silent_for(LOST_TIMEOUT + MOMENT)
    step_parts(deployment)
    assert again(deployment).status == states.RUNNING


def test_next_round_waits_while_a_site_may_still_run_an_instance(
    here: LocalSite, there: FakeProvider
) -> None:
    """Another site does not start what it has committed, and this one has started its part already."""
    deployment, refuses = submit_to_two_sites(here)
    other = Part.objects.filter(pk=refuses.pk)
    other.update(state=Part.State.COMMITTED, observed_generation=1)
    step_parts(deployment)
    assert there.told[-1] == "allocate"
    other.update(problem={"detail": "no room"})
    Allocation.objects.filter(name="two").update(status="failed", reason="refused")
    there.other.failures = [Unreachable("connect", "nobody listens")] * 99
    deployment_advance(deployment.pk)
    step_parts(deployment)
    Part.objects.update(
        stop_asked_at=timezone.now() - timedelta(seconds=NUMBERS.part_stop_unreachable_s) - MOMENT
    )
    silent_for(LOST_TIMEOUT - MOMENT)
    deployment_advance(deployment.pk)
    assert (again(deployment).status, BidRequest.objects.count()) == (states.PREPARING, 1)
    silent_for(LOST_TIMEOUT_WHILE_STARTING + MOMENT)
    assert BidRequest.objects.count() == 2


def test_site_that_has_only_committed_does_not_delay_the_next_round(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment, refuses = submit_to_two_sites(here)
    there.last = "commit"
    step_parts(deployment)
    assert there.told[-1] == "commit"
    Part.objects.filter(pk=refuses.pk).update(problem={"detail": "no room"}, refused_at=timezone.now())
    Allocation.objects.filter(name="two").update(status="failed", reason="refused")
    deployment_advance(deployment.pk)
    step_parts(deployment)
    assert BidRequest.objects.count() == 2
