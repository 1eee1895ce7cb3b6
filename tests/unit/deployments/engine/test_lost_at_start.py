"""A site lost before all of a deployment runs: everything is taken back, placed anew, and runs nowhere twice."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, BidRequest, Deployment, Part
from deployments.remote.rules.leases import LOST_TIMEOUT, LOST_TIMEOUT_WHILE_STARTING
from deployments.remote.services.part_requests import find_due_part_message
from deployments.rules import states
from node.peers.rules.delivery import Unreachable
from tests.unit.deployments import world
from tests.unit.deployments.played_site import (
    WHOLE,
    Provider,
    again,
    asks,
    bids_in,
    either_release,  # noqa: F401 - a fixture
    handed_over,
    running,
    silent_for,
    steps,
    submitted,
    take_work,
)
from tests.unit.node.doorway import House

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
MOMENT = timedelta(seconds=1)


def silent(deployment: Deployment, since: timedelta) -> Part:
    """Let the sites not be heard of for so long, and return the part."""
    heard_at = timezone.now() - since
    Part.objects.update(heard_at=heard_at, next_at=heard_at)
    steps(deployment)
    silent_for(since)
    steps(deployment)
    return Part.objects.get()


@pytest.mark.parametrize(("last", "state"), [("commit", "allocating"), ("allocate", "allocated")])
def test_who_dies_between_commit_and_running_is_replaced_once_nothing_of_it_can_run(
    here: House, there: Provider, last: str, state: str
) -> None:
    there.last, there.states = last, {"one": "pending"}
    deployment = submitted(here)
    bids_in(deployment)
    steps(deployment)
    assert Part.objects.get().state == state
    take_work(here)
    there.told = []
    assert silent(deployment, LOST_TIMEOUT + MOMENT).state == state
    assert silent(deployment, LOST_TIMEOUT_WHILE_STARTING + MOMENT).state == Part.State.REVERTING
    assert again(deployment).status == states.PROVISIONING
    row = deployment.allocations.get()
    assert (row.node, bool(row.execution_id)) == (here.node, True)
    assert "was lost" in BidRequest.objects.latest("pk").unanswered[there.other.did]


def test_what_runs_here_already_is_stopped_first_and_started_anew(here: House, there: Provider) -> None:
    take_work(here)
    there.states = {"one": "pending"}
    allocations = {name: world.allocation("service") for name in ("one", "two")}
    nodes = {
        "n": {"allocations": ["one"], "peer": there.peer_id},
        "m": {"allocations": ["two"], "peer": here.node.peer_id},
    }
    deployment = submitted(here, allocations=allocations, nodes=nodes)
    bids_in(deployment)
    steps(deployment)
    own = Allocation.objects.get(name="two")
    world.started(own)
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    Allocation.objects.filter(pk=own.pk).update(desired_attempt=2, desired_why="asked for by root")
    there.other.failures = [Unreachable("connect", "nobody listens")] * 99
    assert silent(deployment, LOST_TIMEOUT_WHILE_STARTING + MOMENT).state == Part.State.REVERTING
    there.other.failures, there.status = [], "Failed"
    asks(deployment)
    own.refresh_from_db()
    assert not own.restart_why
    assert (own.status, own.stopping, BidRequest.objects.count()) == ("running", True, 1)
    world.ended(own, "stopped", None)
    deployment_advance(deployment.pk)
    # It has ended what it had, so it may bid again.
    assert BidRequest.objects.latest("pk").asked == [there.other.did]
    there.status, there.states = "Provisioning", {"one": "running"}
    bids_in(deployment)
    steps(deployment)
    own = deployment.allocations.get(name="two")
    assert (own.attempt, bool(own.execution_id)) == (2, True)
    world.started(own)
    assert deployment_advance(deployment.pk) == states.RUNNING


def lifted(there: Provider, release: str) -> bool:
    """Say whether the last message has left the site without a lease for anything."""
    last = there.other.seen[-1].payload()
    return (
        last["LeaseSeconds"] == 0 if release == WHOLE else not any(one["Leased"] for one in last["Instances"])
    )


def lease_asked(part: Part, since: timedelta = timedelta()) -> Any:
    """Return what lease a question gives that is asked now."""
    now = timezone.now()
    Part.objects.filter(pk=part.pk).update(heard_at=now - since, next_at=now - since)
    found = find_due_part_message(
        Part.objects.select_related("deployment__orchestrator").get(pk=part.pk), now
    )
    assert found is not None
    return found.payload.get("LeaseSeconds")


def test_until_all_of_it_runs_everything_has_a_lease(here: House, there: Provider, release: str) -> None:
    there.states = {"one": "pending"}
    deployment = submitted(here)
    bids_in(deployment)
    steps(deployment)
    part = Part.objects.get()
    assert again(deployment).status == states.PROVISIONING
    assert lease_asked(part) == NUMBERS.job_lease_s
    assert lease_asked(part, LOST_TIMEOUT + MOMENT) is None
    there.states = {"one": "running"}
    asks(deployment)
    assert lifted(there, release)
    assert (
        lease_asked(part)
        == lease_asked(part, LOST_TIMEOUT + MOMENT)
        == (0 if release == WHOLE else NUMBERS.job_lease_s)
    )


def test_what_would_be_placed_anew_while_the_rest_runs_gets_no_lease_by_questions(
    here: House, there: Provider
) -> None:
    running(here, there, spec={"failure_recovery": "redeploy"})
    assert lease_asked(Part.objects.get()) is None


def test_it_is_running_only_while_whoever_runs_a_part_is_heard_of(
    here: House, there: Provider, release: str
) -> None:
    """Who is cut off ends its part when the lease is over, and nobody would place that anew."""
    there.states = {"one": "pending"}
    deployment = submitted(here)
    bids_in(deployment)
    steps(deployment)
    Allocation.objects.update(status="running")
    cut = timezone.now() - timedelta(seconds=NUMBERS.job_lease_s / 2) - MOMENT
    Part.objects.update(heard_at=cut)
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    there.states, there.told = {"one": "running"}, []
    asks(deployment)
    assert again(deployment).status == states.RUNNING
    # The second one lifts the lease.
    assert (len(there.told), there.told[0], lifted(there, release)) == (2, "state", True)


def test_who_has_completed_its_part_is_not_waited_for(here: House, there: Provider) -> None:
    there.states = {"one": "pending"}
    deployment = submitted(here, allocations={"one": world.allocation()})
    bids_in(deployment)
    steps(deployment)
    Allocation.objects.update(status="completed")
    Part.objects.update(heard_at=timezone.now() - LOST_TIMEOUT)
    assert deployment_advance(deployment.pk) == states.COMPLETED


@pytest.mark.parametrize("completed", [False, True])
def test_who_is_lost_after_it_has_completed_its_part_takes_nothing_else_with_it(
    here: House, there: Provider, completed: bool
) -> None:
    there.states = {"one": "completed" if completed else "running"}
    take_work(here)
    allocations = {name: world.allocation() for name in ("one", "two")}
    nodes = {
        "n": {"allocations": ["one"], "peer": there.peer_id},
        "m": {"allocations": ["two"], "peer": here.node.peer_id},
    }
    deployment = submitted(here, allocations=allocations, nodes=nodes)
    bids_in(deployment)
    steps(deployment)
    there.other.failures = [Unreachable("connect", "nobody listens")] * 99
    silent(deployment, LOST_TIMEOUT_WHILE_STARTING + MOMENT)
    assert Allocation.objects.get(name="two", round=1).stopping is not completed


def test_rounds_in_which_no_site_was_lost_do_not_count_as_such(here: House, there: Provider) -> None:
    deployment = submitted(here)
    bids_in(deployment)
    # As if it had waited in the queue before.
    Deployment.objects.update(attempt=NUMBERS.rounds_ended_there_max)
    BidRequest.objects.update(round=NUMBERS.rounds_ended_there_max)
    Part.objects.update(epoch=NUMBERS.rounds_ended_there_max)
    Allocation.objects.update(round=NUMBERS.rounds_ended_there_max)
    there.status, there.states = "Failed", {"one": "terminated"}
    steps(deployment)
    assert again(deployment).status == states.PREPARING


def with_another_site(here: House) -> tuple[Deployment, Part]:
    """Return a deployment whose bids are decided, and the part of a second site, whose answers the test writes."""
    allocations = {name: world.allocation("service") for name in ("one", "two")}
    nodes = {"n": {"allocations": ["one"]}, "m": {"allocations": ["two"]}}
    deployment = submitted(here, allocations=allocations, nodes=nodes)
    bids_in(deployment)
    return deployment, handed_over(deployment, "two")


def test_who_has_committed_long_before_the_others_is_told_to_start(here: House, there: Provider) -> None:
    deployment, slow = with_another_site(here)
    steps(deployment)
    assert there.told[-1] == "commit"
    Part.objects.update(heard_at=timezone.now() - LOST_TIMEOUT - MOMENT)
    Part.objects.filter(pk=slow.pk).update(state=Part.State.COMMITTED, observed_generation=1)
    deployment_advance(deployment.pk)
    steps(deployment)
    assert "allocate" in there.told


def test_a_commit_is_sent_also_if_this_site_was_away_for_long(here: House, there: Provider) -> None:
    deployment = submitted(here)
    bids_in(deployment)
    silent_for(LOST_TIMEOUT + MOMENT)
    steps(deployment)
    assert again(deployment).status == states.RUNNING


def test_nothing_is_placed_anew_while_a_site_may_still_run_it(here: House, there: Provider) -> None:
    """Another site does not start what it has committed, and this one has started its part already."""
    deployment, refuses = with_another_site(here)
    other = Part.objects.filter(pk=refuses.pk)
    other.update(state=Part.State.COMMITTED, observed_generation=1)
    steps(deployment)
    assert there.told[-1] == "allocate"
    other.update(state=Part.State.REFUSED, problem={"detail": "no room"})
    Allocation.objects.filter(name="two").update(status="failed", reason="refused")
    there.other.failures = [Unreachable("connect", "nobody listens")] * 99
    deployment_advance(deployment.pk)
    steps(deployment)
    Part.objects.update(
        stop_asked_at=timezone.now() - timedelta(seconds=NUMBERS.part_stop_unreachable_s) - MOMENT
    )
    silent_for(LOST_TIMEOUT - MOMENT)
    deployment_advance(deployment.pk)
    assert (again(deployment).status, BidRequest.objects.count()) == (states.PREPARING, 1)
    silent_for(LOST_TIMEOUT_WHILE_STARTING + MOMENT)
    assert BidRequest.objects.count() == 2


def test_who_has_only_committed_keeps_the_next_round_from_nothing(here: House, there: Provider) -> None:
    deployment, refuses = with_another_site(here)
    there.last = "commit"
    steps(deployment)
    assert there.told[-1] == "commit"
    Part.objects.filter(pk=refuses.pk).update(problem={"detail": "no room"}, refused_at=timezone.now())
    Allocation.objects.filter(name="two").update(status="failed", reason="refused")
    deployment_advance(deployment.pk)
    steps(deployment)
    assert BidRequest.objects.count() == 2
