"""A site lost before all of a deployment runs: everything is taken back, placed anew, and runs nowhere twice."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from deployments.nodes.services.redeploy import shares_watch
from django.utils import timezone

from capabilities.rules.numbers import NUMBERS
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, BidRequest, Deployment, Share
from deployments.remote.services.conversation import message_due
from deployments.remote.services.leases import LATE, SILENT
from deployments.rules import states
from node.peers.rules.delivery import Unreachable
from tests.unit.deployments import world
from tests.unit.deployments.played_site import (
    Provider,
    again,
    bids_in,
    running,
    steps,
    submitted,
    take_work,
)
from tests.unit.node.doorway import House

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "nonces"])
MOMENT = timedelta(seconds=1)
# By then nothing runs any more that a site was told to stop and did not hear of.
ENDS_S = NUMBERS.share_lost_s + NUMBERS.share_ask_timeout_s


def silent(deployment: Deployment, since: timedelta) -> Share:
    """Let the sites not be heard of for so long, and return the share of the first round."""
    heard_at = timezone.now() - since
    Share.objects.filter(deployment=deployment, epoch=1).update(heard_at=heard_at, next_at=heard_at)
    steps(deployment)
    shares_watch(timezone.now())
    deployment_advance(deployment.pk)
    steps(deployment)
    return Share.objects.get(deployment=deployment, epoch=1)


def waited_for(deployment: Deployment) -> None:
    """Let the time be over for which an answer to the stop is waited for."""
    late = timezone.now() - timedelta(seconds=NUMBERS.share_stop_unreachable_s + 1)
    Share.objects.filter(deployment=deployment).update(stop_asked_at=late)
    deployment_advance(deployment.pk)


@pytest.mark.parametrize(("last", "state"), [("commit", "allocating"), ("allocate", "allocated")])
def test_who_dies_between_commit_and_running_is_replaced_once_nothing_of_it_can_run(
    here: House, there: Provider, last: str, state: str
) -> None:
    there.last, there.states = last, {"one": "pending"}
    deployment = submitted(here)
    bids_in(deployment)
    steps(deployment)
    assert Share.objects.get().state == state
    take_work(here)
    there.told = []
    assert silent(deployment, SILENT + MOMENT).state == state
    assert silent(deployment, LATE + MOMENT).state == Share.State.REVERTING
    assert BidRequest.objects.count() == 1
    waited_for(deployment)
    assert again(deployment).status == states.PROVISIONING
    row = Allocation.objects.get()
    assert (row.node, row.start_wanted) == (here.node, True)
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
    Allocation.objects.filter(pk=own.pk).update(restart_why="asked for by root")
    there.other.failures = [Unreachable("connect", "nobody listens")] * 99
    assert silent(deployment, LATE + MOMENT).state == Share.State.REVERTING
    there.other.failures, there.status = [], "Failed"
    Share.objects.update(next_at=timezone.now())
    steps(deployment)
    own.refresh_from_db()
    assert not own.restart_why
    assert (own.status, own.stop_wanted, BidRequest.objects.count()) == ("running", True, 1)
    world.ended(own, "stopped", None)
    deployment_advance(deployment.pk)
    # It has ended what it had, so it may bid again.
    assert BidRequest.objects.latest("pk").asked == [there.other.did]
    there.status, there.states = "Provisioning", {"one": "running"}
    bids_in(deployment)
    steps(deployment)
    own = Allocation.objects.get(name="two")
    assert (own.attempt, own.start_wanted) == (2, True)
    world.started(own)
    assert deployment_advance(deployment.pk) == states.RUNNING


def lease_asked(share: Share, since: timedelta = timedelta()) -> Any:
    """Return what lease a question gives that is asked now."""
    now = timezone.now()
    Share.objects.filter(pk=share.pk).update(heard_at=now - since, next_at=now - since)
    found = message_due(Share.objects.select_related("deployment__orchestrator").get(pk=share.pk), now)
    assert found is not None
    return found.payload.get("LeaseSeconds")


def test_until_all_of_it_runs_everything_has_a_lease(here: House, there: Provider) -> None:
    there.states = {"one": "pending"}
    deployment = submitted(here)
    bids_in(deployment)
    steps(deployment)
    share = Share.objects.get()
    assert again(deployment).status == states.PROVISIONING
    assert lease_asked(share) == NUMBERS.job_lease_s
    assert lease_asked(share, SILENT + MOMENT) is None
    Deployment.objects.update(status=states.RUNNING)
    assert lease_asked(share) == lease_asked(share, SILENT + MOMENT) == 0


def test_what_would_be_placed_anew_while_the_rest_runs_gets_no_lease_by_questions(
    here: House, there: Provider
) -> None:
    running(here, there, spec={"failure_recovery": "redeploy"})
    assert lease_asked(Share.objects.get()) is None


def test_it_is_running_only_while_whoever_runs_a_part_is_heard_of(here: House, there: Provider) -> None:
    """Who is cut off ends its part when the lease is over, and nobody would place that anew."""
    there.states = {"one": "pending"}
    deployment = submitted(here)
    bids_in(deployment)
    steps(deployment)
    Allocation.objects.update(status="running")
    cut = timezone.now() - timedelta(seconds=NUMBERS.job_lease_s / 2) - MOMENT
    Share.objects.update(heard_at=cut)
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    there.states, there.told = {"one": "running"}, []
    Share.objects.update(next_at=timezone.now())
    steps(deployment)
    assert again(deployment).status == states.RUNNING
    # The second one lifts the lease.
    assert there.told == ["state", "state"]
    assert there.other.seen[-1].payload()["LeaseSeconds"] == 0


def test_who_has_completed_its_part_is_not_waited_for(here: House, there: Provider) -> None:
    there.states = {"one": "pending"}
    deployment = submitted(here, allocations={"one": world.allocation()})
    bids_in(deployment)
    steps(deployment)
    Allocation.objects.update(status="completed")
    Share.objects.update(heard_at=timezone.now() - SILENT)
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
    state = silent(deployment, LATE + MOMENT).state
    assert state == (Share.State.ALLOCATED if completed else Share.State.REVERTING)


def test_rounds_in_which_no_site_was_lost_do_not_count_as_such(here: House, there: Provider) -> None:
    deployment = submitted(here)
    bids_in(deployment)
    # As if it had waited in the queue before.
    Deployment.objects.update(attempt=NUMBERS.rounds_ended_there_max)
    BidRequest.objects.update(round=NUMBERS.rounds_ended_there_max)
    Share.objects.update(epoch=NUMBERS.rounds_ended_there_max)
    there.status, there.states = "Failed", {"one": "terminated"}
    steps(deployment)
    assert again(deployment).status == states.PREPARING


def test_who_has_committed_long_before_the_others_is_told_to_start(here: House, there: Provider) -> None:
    deployment = submitted(here)
    bids_in(deployment)
    # Another site is being asked still.
    until = timezone.now() + timedelta(hours=1)
    slow = Share.objects.create(
        deployment=deployment, site="did:key:zSlow", epoch=1, nodes={}, lease_until=until
    )
    steps(deployment)
    assert there.told[-1] == "commit"
    Share.objects.update(heard_at=timezone.now() - SILENT - MOMENT)
    Share.objects.filter(pk=slow.pk).update(state=Share.State.COMMITTED)
    deployment_advance(deployment.pk)
    steps(deployment)
    assert "allocate" in there.told


def test_nothing_is_placed_anew_while_a_site_may_still_run_it(here: House, there: Provider) -> None:
    """Another site does not start what it has committed, and this one has started its part already."""
    deployment = submitted(here)
    bids_in(deployment)
    refuses = Share.objects.create(
        deployment=deployment, site="did:key:zRefuses", epoch=1, nodes={}, state=Share.State.COMMITTED
    )
    steps(deployment)
    assert there.told[-1] == "allocate"
    Share.objects.filter(pk=refuses.pk).update(state=Share.State.REFUSED, problem={"detail": "no room"})
    there.other.failures = [Unreachable("connect", "nobody listens")] * 99
    deployment_advance(deployment.pk)
    steps(deployment)
    for number, seconds in enumerate((NUMBERS.share_stop_unreachable_s, ENDS_S), 1):
        assert (again(deployment).status, BidRequest.objects.count()) == (states.PREPARING, 1), number
        Share.objects.update(stop_asked_at=timezone.now() - timedelta(seconds=seconds) - MOMENT)
        deployment_advance(deployment.pk)
    assert BidRequest.objects.count() == 2


def test_who_has_only_committed_keeps_the_next_round_from_nothing(here: House, there: Provider) -> None:
    deployment = submitted(here)
    bids_in(deployment)
    Share.objects.create(
        deployment=deployment,
        site="did:key:zRefuses",
        epoch=1,
        nodes={},
        state=Share.State.REFUSED,
        problem={"detail": "no room"},
    )
    there.last = "commit"
    steps(deployment)
    assert there.told[-1] == "commit"
    deployment_advance(deployment.pk)
    assert BidRequest.objects.count() == 2
