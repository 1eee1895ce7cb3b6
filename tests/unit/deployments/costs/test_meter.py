"""A provider charges each instance the price of its bid, from its start to its end."""

from datetime import timedelta

import pytest
from django.utils import timezone

from deployments.allocations.rules.assignments import ExecutionEnd
from deployments.allocations.services.lifecycle import write_off_allocations
from deployments.costs.rules.spans import OPEN
from deployments.costs.services.meter import meter_volumes, reconcile_meters, start_metering, stop_metering
from deployments.costs.services.statements import issue_due_statements
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, AllocationSample, Charge, Deployment, Statement
from deployments.remote.services.reports import respond_with_job_report
from deployments.removal.services import delete_ended_deployments, purge_deleted_deployments
from deployments.rules.failures import Cause
from node.models import Node, Volume
from node.profile.rules.money import Rates
from tests.support.deployments import factories
from tests.support.deployments.billing import DAY, HOUR, end_guest_job, read_meter

pytestmark = [pytest.mark.ci, pytest.mark.django_db, pytest.mark.postgresql]


def asks(node, text):
    Node.objects.filter(pk=node.pk).update(price=Rates.parse(text).document())


@pytest.fixture
def guest(node, lab):
    asks(node, "1.20 EUR per core")
    found = lab.guest("web", failure_recovery="one_for_one")
    found.run("web")
    return found


def test_an_instance_costs_its_resources_and_its_share_of_the_fixed_amount(node, lab, machine):
    asks(node, "0.02 EUR per core, 0.004 EUR per GiB, 0.50 EUR")
    guest = lab.guest("web", "db")
    guest.run("web", "db")
    machine.passes(2 * HOUR)
    guest.stop("db")
    machine.passes(HOUR)
    # Each costs 0.5 x 0.02 + 0.25 x 0.004 + 0.50 / 2 = 0.261 an hour.
    assert read_meter() == (5 * HOUR, "1.305 EUR")


def test_later_rate_change_affects_neither_bids_nor_running_instances(node, lab, guest, machine):
    other = lab.guest("late")
    other.bid(1, "late")
    asks(node, "100 EUR per core")
    other.wish("hold", "late").send()
    other.wish("run", "late").send()
    factories.started(other.row("late"))
    machine.passes(HOUR)
    assert read_meter() == (2 * HOUR, "1.2 EUR")


def test_work_of_local_users_is_not_charged(node, machine):
    asks(node, "1 EUR")
    own = factories.submit_ensemble(
        node, factories.make_owner(), factories.make_ensemble({"web": factories.make_allocation("service")})
    )
    deployment_advance(own.pk)
    assert factories.started(Allocation.objects.get())
    assert not Charge.objects.exists()


def test_late_detected_exit_is_charged_until_the_engines_exit_time(guest, machine):
    ended = timezone.now() + timedelta(minutes=10)
    guest.wish("stop", "web").send()
    machine.passes(5 * HOUR)
    end_guest_job(guest, "web", ExecutionEnd(Cause.STOPPED, at=ended))
    assert read_meter() == (600, "0.1 EUR")


def test_restart_after_a_crash_continues_the_same_charge(guest, machine):
    machine.passes(100)
    end_guest_job(guest, "web", ExecutionEnd(Cause.EXIT_CODE, exit_code=1, at=timezone.now()))
    machine.passes(2)
    assert factories.started(guest.row("web"))
    machine.passes(98)
    assert (Charge.objects.count(), read_meter()[0]) == (1, 200)


def test_a_stopped_instance_costs_nothing_until_it_starts_again(lab, machine):
    guest = lab.guest("web", "db")
    guest.run("web", "db")
    machine.passes(100)
    guest.stop("web")
    machine.passes(DAY)
    guest.start("web")
    assert factories.started(guest.row("web"))
    machine.passes(50)
    assert read_meter(key="web~1")[0] == 150


def test_a_machine_without_power_charges_until_its_last_sample(guest, machine):
    machine.passes(HOUR)
    AllocationSample.objects.create(allocation=guest.row("web"), at=timezone.now())
    machine.passes(9 * HOUR)
    machine.reboots()
    machine.passes(30)
    end_guest_job(guest, "web", ExecutionEnd(Cause.ENGINE_RESTARTED, at=timezone.now()))
    assert factories.started(guest.row("web"))
    machine.passes(HOUR)
    assert read_meter() == (2 * HOUR, "1.2 EUR")


def test_a_lost_node_charges_until_its_last_sample(guest, machine):
    machine.passes(HOUR)
    AllocationSample.objects.create(allocation=guest.row("web"), at=timezone.now())
    machine.passes(HOUR)
    write_off_allocations(Allocation.objects.all(), Cause.NODE_LOST, "lost", timezone.now())
    machine.passes(HOUR)
    assert read_meter()[0] == HOUR


def test_statement_excludes_the_time_while_a_node_is_lost(lab, guest, machine):
    machine.passes(HOUR)
    AllocationSample.objects.create(allocation=guest.row("web"), at=timezone.now())
    machine.goes_to(2027, 3, 31)
    Node.objects.update(lost_at=timezone.now())
    for days, standing in ((2, "due"), (1, "unsigned")):
        machine.passes(days * DAY)
        lab.is_heard()
        issue_due_statements(timezone.now())
        assert Statement.objects.get().standing == standing
    assert lab.signs(Statement.objects.get()).seconds == HOUR


@pytest.mark.parametrize("step", [-DAY, -5, 5, 400 * DAY])
def test_clock_change_does_not_change_the_charged_duration(guest, machine, step):
    machine.passes(100)
    machine.is_off_by(step)
    machine.passes(100)
    end_guest_job(guest, "web", ExecutionEnd(Cause.GONE, at=timezone.now()))
    assert Charge.objects.get().span.seconds == 200


def test_charge_never_begins_in_an_already_signed_period(lab, guest, machine):
    machine.passes(100)
    guest.stop("web")
    machine.goes_to(2027, 4, 1, 0, 5)
    march = lab.signs(lab.claim())
    machine.is_off_by(-HOUR)
    start_metering(guest.row("web"), timezone.now(), timezone.now())
    machine.passes(60)
    stop_metering(guest.row("web"), timezone.now())
    assert Charge.objects.latest("number").span == (march.end, march.end + 60)


def test_charge_dated_years_ahead_is_moved_back_to_the_current_month(node, lab, guest, machine):
    guest.stop("web")
    machine.is_off_by(1_000 * DAY)
    start_metering(guest.row("web"), timezone.now(), timezone.now())
    machine.passes(60)
    stop_metering(guest.row("web"), timezone.now())
    machine.is_off_by(0)
    lab.is_heard()
    reconcile_meters(node, timezone.now())
    assert read_meter()[0] == 60


def test_an_update_charges_the_old_and_the_new_instance_for_their_own_times(node, guest, machine):
    machine.passes(HOUR)
    asks(node, "2.40 EUR per core")
    guest.bid(2, "web", Outdated={"Instances": ["web~1"], "Back": False})
    guest.wish("hold", "web", number=2, current=False).send()
    guest.wish("run", "web", number=2, current=False, leased=False).send()
    factories.started(guest.row("web", 2))
    machine.passes(60)
    del guest.wishes["web", 1]
    guest.wish("run", "web", number=2, current=True).send()
    end_guest_job(guest, "web", ExecutionEnd(Cause.STOPPED, at=timezone.now()))
    machine.passes(HOUR - 60)
    assert (read_meter(key="web~1"), read_meter(key="web~2")) == ((3_660, "0.61 EUR"), (HOUR, "1.2 EUR"))
    # The report no longer lists the old instance, and still has its end.
    told = respond_with_job_report(guest.key, timezone.now()).metered
    assert [(key, end and end - start) for key, _, start, end in told] == [("web~2", None), ("web~1", 3_660)]


def test_instance_from_before_an_upgrade_is_metered_from_then_on_without_price(node, guest, machine):
    Charge.objects.all().delete()
    Allocation.objects.update(tariff=None)
    machine.passes(HOUR)
    for _ in range(2):
        reconcile_meters(node, timezone.now())
    machine.passes(60)
    assert read_meter() == (60, "")


def test_charges_survive_deletion_of_the_deployment(guest, machine):
    machine.passes(HOUR)
    guest.stop("web")
    respond_with_job_report(guest.key, timezone.now())
    delete_ended_deployments([guest.key], actor="")
    purge_deleted_deployments(lambda key: None)
    assert not Deployment.objects.exists()
    assert read_meter() == (HOUR, "0.6 EUR")


def test_charge_has_a_person_name_only_if_the_requesting_site_sends_it(lab):
    for told in ({}, {"person_name": "ada"}):
        guest = lab.guest("web")
        guest.hold("web", person="0123456789abcdef", **told)
        guest.wish("run", "web").send()
        factories.started(guest.row("web"))
    assert list(Charge.objects.order_by("pk").values_list("person", "person_name")) == [
        ("0123456789abcdef", ""),
        ("0123456789abcdef", "ada"),
    ]


@pytest.mark.parametrize(("rate", "cost"), [("0.03 EUR per GiB-month", "0.07 EUR"), ("free", "")])
def test_retained_volume_is_charged_the_bid_rate_per_started_gib(node, lab, machine, rate, cost):
    asks(node, rate)
    guest = lab.guest("web")
    guest.run("web")
    guest.stop("web")
    asks(node, "9 EUR per GiB-month")
    Volume.objects.create(
        node=node, owner=guest.site, name="data.0123456789abcdef", used_bytes=factories.GIB + 1
    )
    for days, size in ((10, 5 * factories.GIB), (10, 0), (10, 0)):
        meter_volumes(timezone.now())
        meter_volumes(timezone.now())
        machine.passes(days * DAY)
        Volume.objects.update(used_bytes=size)
    # 2 GiB and then 5 GiB, each for a third of a month.
    assert read_meter(kind="volume")[1] == cost
    assert not Charge.objects.filter(end=OPEN).exists()
