"""A provider whose guest's site is offline, or which is off or suspended itself."""

import pytest
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.machines.loss import handle_node_heartbeat
from deployments.models import Bid, Job
from deployments.remote.services.jobs import record_job_confirmation
from node.models import Node, Peer
from tests.support.deployments import factories
from tests.support.deployments.billing import DAY, HOUR, machine, read_meter
from tests.support.deployments.offline_sites import stay_on, sweep

__all__ = ["machine"]
pytestmark = [pytest.mark.django_db, pytest.mark.ci]


@pytest.fixture
def guest(machine, site):
    Peer.objects.create(did=site.site.did)
    return site


def test_work_runs_for_seven_days_and_is_then_paused(machine, node, guest):
    guest.run("two")
    assert Bid.objects.get().bid["Terms"]["OfflineLimitSeconds"] == str(7 * DAY)
    stay_on(machine, node, 7 * DAY - 1)
    assert not guest.row("two").stopping

    stay_on(machine, node, 2)
    factories.report_ended(guest.row("two"), "stopped", None)
    deployment_advance(guest.key)
    assert guest.job.shown == "sleeping" and guest.report()["two", 1].interruption == "site_offline"
    guest.start("two")
    assert guest.row("two").status == "pending"


def test_offline_limit_of_the_bid_outlasts_a_change_of_the_preference(machine, node, guest):
    Node.objects.update(preferences={"offline_days": 2})
    guest.run("two")
    Node.objects.update(preferences={"offline_days": 0.5})
    stay_on(machine, node, DAY)
    assert not guest.row("two").stopping
    stay_on(machine, node, DAY + 1)
    assert guest.row("two").paused


def test_own_downtime_neither_adds_to_nor_resets_the_offline_time_of_a_guest(machine, node, guest):
    guest.run("two")
    stay_on(machine, node, 6 * DAY)
    machine.passes(30 * DAY)
    sweep()  # before the first heartbeat
    handle_node_heartbeat(node, timezone.now())
    stay_on(machine, node, DAY - 1)
    assert not guest.row("two").stopping
    stay_on(machine, node, 2)
    assert guest.row("two").paused


def test_lease_ends_during_a_suspend(machine, node, guest):
    guest.run("one", leased=True)
    stay_on(machine, node, 1)
    machine.passes(HOUR)
    sweep()
    assert guest.row("one").stopping


@pytest.mark.parametrize(("share_s", "runs_s"), [(HOUR, HOUR), (0, 120)])
def test_budget_share_is_enforced_only_while_the_guests_site_is_offline(
    machine, node, guest, share_s, runs_s
):
    guest.run("two")
    for _ in range(3):
        record_job_confirmation(Job.objects.get(), timezone.now(), budget_s=share_s)
        stay_on(machine, node, runs_s - 1)
    assert not guest.row("two").stopping
    stay_on(machine, node, 2)
    assert "share of the budget" in guest.report()["two", 1].given_back


@pytest.mark.parametrize(
    ("starting", "hours"), [(False, 2), (True, 10)], ids=["suspended", "only the site stopped"]
)
def test_suspended_hours_are_free(machine, node, guest, starting, hours):
    guest.run("two")
    stay_on(machine, node, HOUR)
    machine.passes(8 * HOUR)
    handle_node_heartbeat(node, timezone.now(), starting=starting)
    stay_on(machine, node, HOUR)
    assert read_meter()[0] == hours * HOUR


def test_job_ending_right_after_a_resume_is_not_charged_for_the_suspend(machine, node, guest):
    guest.run("two")
    stay_on(machine, node, HOUR)
    machine.passes(8 * HOUR)
    guest.stop("two")
    assert read_meter()[0] == HOUR
