"""What a lost site had, or one that ended it unasked, is placed anew where that is wanted, and runs nowhere twice."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import request_allocation_stop
from deployments.models import Allocation, BidRequest, Deployment, Part
from deployments.remote.rules.leases import LOST_TIMEOUT, LOST_TIMEOUT_WHILE_STARTING
from deployments.remote.services.leases import load_part_lease
from deployments.rules import states
from deployments.rules.failures import Cause
from node.models import Node, Onboarding
from node.peers.exclusions import record_agreement_end
from tests.unit.deployments import world
from tests.unit.deployments.played_site import (
    Provider,
    again,
    asks,
    bids_in,
    either_release,  # noqa: F401 - a fixture
    handed_over,
    reports,
    running,
    silent_for,
    steps,
    whole_only,
)
from tests.unit.node.doorway import House

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
MOMENT = timedelta(seconds=1)


def back(deployment: Deployment, there: Provider) -> None:
    """Let the lost site be back and have ended what it had: it may bid again, and does."""
    there.status = "Failed"
    asks(deployment)
    BidRequest.objects.update(created_at=timezone.now() - timedelta(seconds=NUMBERS.replace_pause_s + 1))
    there.status = "Provisioning"
    deployment_advance(deployment.pk)
    bids_in(deployment)


def lost(deployment: Deployment) -> None:
    """Let nothing be heard of its sites for so long that they count as lost."""
    silent_for(LOST_TIMEOUT + MOMENT)


def placed(deployment: Deployment) -> list[str]:
    """Return the names of the instances that are not retired."""
    return sorted(deployment.instances.exclude(desired="retire").values_list("name", flat=True))


def commit_of(there: Provider) -> dict[str, int]:
    """Return the allocations of the last commit, with their earlier attempts."""
    if "Instances" in there.committed:
        return {
            one["Name"]: one["Attempts"] for one in there.committed["Instances"] if one["Desired"] == "hold"
        }
    return {
        name: there.committed["Attempts"].get(name, 0)
        for name in there.committed["Ensemble"]["V1"]["allocations"]
    }


def test_a_lost_site_is_said_once_and_what_wants_that_is_placed_anew(here: House, there: Provider) -> None:
    deployment = running(here, there, spec={"failure_recovery": "redeploy"})
    assert silent_for(MOMENT) == []
    Allocation.objects.update(attempt=3)
    lost(deployment)
    lost(deployment)
    assert deployment.events.filter(kind="recovery", text__contains="silent for").count() == 1
    assert again(deployment).status == states.UPDATING
    part = Part.objects.get(epoch=1)
    assert part.state == Part.State.REVERTING
    request = BidRequest.objects.latest("pk")
    assert (request.round, request.asked) == (2, [])
    assert not placed(deployment)
    back(deployment, there)
    steps(deployment)
    assert again(deployment).status == states.RUNNING
    row = deployment.allocations.get()
    assert (row.node.site, row.round, row.replaces.round) == (there.other.did, 3, 1)
    assert commit_of(there) == {"one": 3}


@pytest.mark.parametrize("by", ["here", "there"])
def test_what_ran_on_a_site_that_was_ended_or_has_ended_this_one_is_not_waited_for(
    here: House, there: Provider, by: str
) -> None:
    deployment = running(here, there)
    lost(deployment)
    assert again(deployment).status == states.RUNNING
    if by == "here":
        record_agreement_end(there.other.did)
    else:
        there.refuses["state"] = Refusal("peer_ended", "that site has ended it", status=403)
        asks(deployment)
    lost(deployment)
    row = Allocation.objects.get()
    assert (row.status, row.reason) == ("failed", "node_lost")
    assert "has ended" in row.detail
    assert again(deployment).status != states.RUNNING


def test_what_is_placed_anew_has_its_own_deadline(here: House, there: Provider) -> None:
    deployment = running(here, there, spec={"failure_recovery": "redeploy"})
    now = timezone.now()
    Deployment.objects.update(created_at=now - timedelta(hours=3), deadline_at=now - timedelta(hours=2))
    lost(deployment)
    back(deployment, there)
    steps(deployment)
    assert datetime.fromisoformat(there.committed["Deadline"]) >= now + timedelta(hours=1)
    assert again(deployment).deadline_at == now - timedelta(hours=2)


@whole_only
def test_what_shares_a_lost_whole_part_with_what_is_placed_anew_goes_with_it(
    here: House, there: Provider
) -> None:
    allocations = {name: world.allocation("service") for name in ("one", "two")}
    nodes = {
        "n": {"allocations": ["one"], "failure_recovery": "redeploy"},
        "m": {"allocations": ["two"]},
    }
    there.states = {"one": "running", "two": "running"}
    deployment = running(here, there, allocations=allocations, nodes=nodes)
    lost(deployment)
    assert again(deployment).status == states.UPDATING
    assert not placed(deployment)
    back(deployment, there)
    steps(deployment)
    assert commit_of(there).keys() == {"one", "two"}


def half_moved(here: House, there: Provider) -> Deployment:
    """Return a deployment of which `one` was placed here, and `two` waits for the lost site that it is pinned to."""
    allocations = {name: world.allocation("service") for name in ("one", "two")}
    nodes = {
        "n": {"allocations": ["one"], "failure_recovery": "redeploy"},
        "m": {"allocations": ["two"], "peer": there.peer_id},
    }
    there.states = {"one": "running", "two": "running"}
    deployment = running(here, there, allocations=allocations, nodes=nodes)
    Onboarding.objects.create(
        node=here.node, cpu_centicores=100, ram_bytes=world.GIB, disk_bytes=10 * world.GIB
    )
    Node.objects.update(executors={"process": {"available": True, "detail": "", "hint": ""}})
    lost(deployment)
    bids_in(deployment)
    row = deployment.instances.exclude(desired="retire").get()
    assert (row.name, row.node, bool(row.execution_id)) == ("one", here.node, True)
    world.started(row)
    deployment_advance(deployment.pk)
    assert again(deployment).status == states.UPDATING
    return deployment


@whole_only
def test_what_is_pinned_to_a_lost_site_keeps_nobody_else_waiting(here: House, there: Provider) -> None:
    deployment = half_moved(here, there)
    there.states = {"two": "pending"}
    back(deployment, there)
    steps(deployment)
    assert set(there.committed["Nodes"]) == {"m"}
    # Nobody would place it anew any more: it runs without us from its first answer on.
    told = [envelope.payload()["LeaseSeconds"] for envelope in there.other.seen[-2:]]
    assert (there.told[-2:], told) == (["allocate", "state"], [NUMBERS.job_lease_s, 0])
    there.states = {"two": "running"}
    asks(deployment)
    assert again(deployment).status == states.RUNNING


@whole_only
@pytest.mark.parametrize("ended", [False, True])
def test_what_asks_for_nothing_is_placed_anew_as_long_as_its_next_site_has_not_begun(
    here: House, there: Provider, ended: bool
) -> None:
    """`ended`: the site is back before it counts as lost, and has ended it for want of a lease."""
    deployment = half_moved(here, there)
    back(deployment, there)
    there.last = "commit"
    steps(deployment)
    assert (list(commit_of(there)), Part.objects.get().state) == (["two"], Part.State.ALLOCATING)
    if ended:
        there.other.failures, there.last = [], ""
        there.status, there.states = "Failed", {"two": "terminated"}
        asks(deployment)
    else:
        silent_for(LOST_TIMEOUT_WHILE_STARTING + MOMENT)
    assert again(deployment).status == states.UPDATING
    assert placed(deployment) == ["one"]


@whole_only
def test_who_is_told_to_begin_has_a_lease_until_it_has_answered(here: House, there: Provider) -> None:
    deployment = half_moved(here, there)
    there.states, there.last = {"two": "pending"}, "commit"
    back(deployment, there)
    steps(deployment)
    assert load_part_lease(Part.objects.get()).seconds == NUMBERS.job_lease_s
    there.other.failures = []
    asks(deployment)
    assert (again(deployment).status, load_part_lease(Part.objects.get()).seconds) == (states.UPDATING, 0)


def test_what_was_ended_before_another_was_lost_is_not_placed_anew_with_it(
    here: House, there: Provider
) -> None:
    allocations = {name: world.allocation("service") for name in ("one", "two")}
    nodes = {
        "n": {"allocations": ["one"], "failure_recovery": "redeploy"},
        "m": {"allocations": ["two"]},
    }
    there.states = {"one": "running", "two": "running"}
    deployment = running(here, there, allocations=allocations, nodes=nodes)
    handed_over(deployment, "two")
    Allocation.objects.filter(name="two").update(status="failed", reason=Cause.STOPPED_THERE, leased=False)
    lost(deployment)
    deployment_advance(deployment.pk)
    assert again(deployment).status == states.UPDATING
    assert placed(deployment) == ["two"]


def test_what_a_site_has_ended_before_it_heard_that_all_of_it_runs_is_placed_anew(
    here: House, there: Provider
) -> None:
    deployment = running(here, there)
    there.status, there.states, there.lapsed = "Failed", {"one": "terminated"}, True
    asks(deployment)
    assert again(deployment).status == states.UPDATING
    there.states, there.lapsed = {"one": "running"}, False
    back(deployment, there)
    steps(deployment)
    assert again(deployment).status == states.RUNNING
    assert deployment.allocations.get().round > 1
    # Its owner's word is another matter.
    there.status, there.states = "Failed", {"one": "terminated"}
    asks(deployment)
    deployment_advance(deployment.pk)
    assert again(deployment).status == states.FAILED


def test_who_dies_between_commit_and_start_is_lost_once_nothing_of_it_can_run(
    here: House, there: Provider
) -> None:
    deployment = running(here, there, spec={"failure_recovery": "redeploy"})
    lost(deployment)
    back(deployment, there)
    there.last = "commit"
    steps(deployment)
    part = Part.objects.latest("pk")
    assert (part.state, again(deployment).status) == (Part.State.ALLOCATING, states.UPDATING)

    def silent(seconds: float) -> str:
        """Return what has become of it when it was not heard of for so long."""
        heard_at = timezone.now() - timedelta(seconds=seconds)
        Part.objects.filter(pk=part.pk).update(heard_at=heard_at, next_at=heard_at)
        there.other.failures, there.told = [], []
        deployment_advance(deployment.pk)
        steps(deployment)
        return Part.objects.get(pk=part.pk).state

    assert (silent(NUMBERS.part_lost_s + 1), there.told) == (Part.State.ALLOCATING, [])
    late_s = 2 * NUMBERS.part_lost_s + NUMBERS.part_ask_timeout_s + 1
    there.status = "Failed"
    assert (silent(late_s), there.told) == (Part.State.ENDED, ["revert"])
    assert not placed(deployment)


def test_who_ends_at_once_what_is_placed_anew_is_not_asked_without_a_pause(
    here: House, there: Provider
) -> None:
    deployment = running(here, there, spec={"failure_recovery": "redeploy"})
    lost(deployment)
    back(deployment, there)
    there.states = {"one": "pending"}
    steps(deployment)
    assert again(deployment).status == states.UPDATING
    rounds = BidRequest.objects.count()
    there.states = {"one": "terminated"}
    reports(there, deployment, there.report(deployment.pk, Status="Failed"))
    deployment_advance(deployment.pk)
    assert not placed(deployment)
    assert BidRequest.objects.count() == rounds


def test_a_lost_site_that_is_heard_of_again_is_lost_no_more(here: House, there: Provider) -> None:
    deployment = running(here, there)
    lost(deployment)
    assert Part.objects.get().lost_at is not None
    deployment_advance(deployment.pk)
    assert again(deployment).status == states.RUNNING
    reports(there, deployment)
    assert Part.objects.get().lost_at is None
    assert deployment.events.filter(text__contains="reports again").exists()


@whole_only
def test_what_a_provider_ends_unasked_is_placed_anew_once_all_of_it_has_ended_there(
    here: House, there: Provider
) -> None:
    """The allocation's end is told before the job's: that must not fail what is to be placed anew."""
    deployment = running(here, there, spec={"failure_recovery": "redeploy"})
    there.states = {"one": "terminated"}
    for status, then in (("ShuttingDown", states.RUNNING), ("Failed", states.UPDATING)):
        there.status = status
        report = there.report(deployment.pk, 1, Reason="its machine two is lost")
        reports(there, deployment, report)
        deployment_advance(deployment.pk)
        assert again(deployment).status == then
    assert deployment.events.filter(text__contains="its machine two is lost").exists()


def test_what_has_ended_unasked_is_placed_anew_whoever_speaks_first(here: House, there: Provider) -> None:
    """The site's end may be heard first as an answer: no report follows then."""
    deployment = running(here, there, spec={"failure_recovery": "redeploy"})
    there.status, there.states = "Failed", {"one": "terminated"}
    asks(deployment)
    assert again(deployment).status == states.UPDATING


def test_that_a_provider_has_lost_a_machine_is_said_and_that_it_is_back(here: House, there: Provider) -> None:
    deployment = running(here, there)

    def standing(lost: bool) -> str:
        report = there.report(deployment.pk, 1)
        report["Allocations"][0]["node_lost"] = lost
        reports(there, deployment, report)
        return Allocation.objects.select_related("node").get().standing

    assert [standing(True), standing(True), standing(False)] == ["node lost", "node lost", "running"]
    assert again(deployment).status == states.RUNNING
    told = list(deployment.events.filter(kind="notice").values_list("text", flat=True))
    assert [("is lost" in text, "is back" in text) for text in told] == [(True, False), (False, True)]


def test_what_has_completed_stays_unless_something_beside_it_is_placed_anew(
    here: House, there: Provider
) -> None:
    allocations = {"one": world.allocation(), "two": world.allocation(), "three": world.allocation("service")}
    nodes = {
        "n": {"allocations": ["one", "three"], "failure_recovery": "redeploy"},
        "m": {"allocations": ["two"]},
    }
    there.states = {"one": "completed", "two": "completed", "three": "running"}
    deployment = running(here, there, allocations=allocations, nodes=nodes)
    lost(deployment)
    assert again(deployment).status == states.UPDATING
    assert placed(deployment) == ["two"]


def test_what_was_stopped_by_hand_there_is_not_placed_anew(here: House, there: Provider) -> None:
    deployment = running(here, there, spec={"failure_recovery": "redeploy"})
    there.odd["shutdown"] = {"OK": True}
    request_allocation_stop(Allocation.objects.get(), actor=here.root.did, name="root")
    there.states, there.status = {"one": "terminated"}, "Completed"
    reports(there, deployment)
    lost(deployment)
    assert again(deployment).status == states.COMPLETED
    assert Allocation.objects.get().status == "terminated"
