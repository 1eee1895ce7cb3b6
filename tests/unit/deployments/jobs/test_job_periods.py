"""The periods of jobs that the engine runs, on this site's machine and on a lent one."""

import re
from dataclasses import replace
from unittest.mock import Mock

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules.assignments import ExecutionEnd
from deployments.allocations.services.reports import record_allocation_end
from deployments.costs.rules.spans import to_epoch_second
from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import start_ended_deployment
from deployments.jobs import selectors
from deployments.jobs.api import JobPeriodsSerializer
from deployments.jobs.selectors import load_job_periods, sum_run_times
from deployments.machines.loss import handle_node_heartbeat, record_lost_nodes
from deployments.models import AllocationAttempt, Part
from deployments.remote.services.goodbye import record_goodbye
from deployments.rules.failures import Cause
from dmsweb.cli.common.output import Output
from dmsweb.cli.deployments.show import print_periods
from node.models import Peer
from node.peers.services.peers import record_agreement_state
from tests.support.deployments import factories
from tests.support.deployments.billing import DAY, HOUR, machine
from tests.support.deployments.fake_provider import again, deliver_report, start_remote_deployment
from tests.support.deployments.offline_sites import switch_off

__all__ = ["machine"]
pytestmark = [
    pytest.mark.usefixtures("machine"),
    pytest.mark.ci,
    pytest.mark.django_db(transaction=True, databases=["default", "nonces"]),
]


def list_hours(deployment):
    """Return the state and the hours of each period that is longer than a few minutes."""
    periods = load_job_periods(again(deployment), timezone.now()).periods
    return [(period.state, hours) for period in periods if (hours := round(period.seconds / HOUR))]


@pytest.fixture
def own_job(machine):
    node = factories.make_node()
    ensemble = factories.make_ensemble({"main": factories.make_allocation(type="task")})
    deployment = factories.submit_ensemble(node, factories.make_owner(), ensemble)
    deployment_advance(deployment.pk)
    factories.started(deployment.allocations.get())
    deployment_advance(deployment.pk)
    machine.passes(2 * HOUR)
    node.last_seen_at = timezone.now()
    node.save(update_fields=["last_seen_at"])
    return deployment


@pytest.fixture
def lent_job(here, there):
    there.terms = {"offline_limit_s": 7 * DAY}
    task = factories.make_allocation(
        executor="docker", execution={"type": "docker", "image": "a"}, results=["out"]
    )
    deployment = start_remote_deployment(here, there, allocations={"one": task})
    report_spans(there, deployment, [(0, None)])
    return deployment


def report_spans(there, deployment, hours, ends=None):
    start = to_epoch_second(deployment.created_at)
    spans = [
        ["one~1", number, start + since * HOUR, until and start + until * HOUR]
        for number, (since, until) in enumerate(hours)
    ]
    reasons = ends and [["one~1", number, reason] for number, reason in enumerate(ends)]
    deliver_report(there, deployment, there.report(deployment.pk, Metered=spans, SpanEnds=reasons))


@pytest.mark.parametrize(
    ("was_restarted", "expected"),
    [(False, [("running", 2), ("machine_off", 8), ("running", 1)]), (True, [("running", 11)])],
)
def test_own_job_stands_still_in_a_suspend_but_not_while_only_the_site_is_stopped(
    machine, own_job, was_restarted, expected
):
    machine.passes(8 * HOUR)
    handle_node_heartbeat(own_job.allocations.get().node, timezone.now(), starting=was_restarted)
    machine.passes(HOUR)

    assert list_hours(own_job) == expected


def test_own_job_ends_with_the_power_cut_and_not_when_that_is_noticed(machine, own_job):
    machine.passes(8 * HOUR)
    record_lost_nodes(timezone.now())
    assert list_hours(own_job) == [("running", 2), ("no_contact", 8)]

    instance = own_job.allocations.get()
    handle_node_heartbeat(instance.node, timezone.now(), starting=True)
    factories.report_ended(instance, "engine_restarted", None)
    assert list_hours(own_job) == [("running", 2), ("machine_off", 8)]


def test_job_that_ends_while_its_site_is_down_ends_at_that_time(machine, own_job):
    instance = own_job.allocations.get()
    machine.passes(HOUR)
    ending = ExecutionEnd(Cause.COMPLETED, "", 0, timezone.now())
    machine.passes(8 * HOUR)
    handle_node_heartbeat(instance.node, timezone.now(), starting=True)
    record_allocation_end(instance, ending)
    deployment_advance(own_job.pk)

    assert list_hours(own_job) == [("running", 3)]
    completed = again(own_job)
    assert load_job_periods(completed, timezone.now(), trim=False).ended_at == completed.completed_at
    instance.refresh_from_db()
    assert instance.ended_at == ending.at
    assert round((instance.end_known_at - ending.at).total_seconds() / HOUR) == 8


def test_run_whose_attempt_was_pruned_is_read_from_the_timeline(machine, own_job):
    factories.report_ended(own_job.allocations.get(), "completed", 0)
    deployment_advance(own_job.pk)
    machine.passes(DAY)
    AllocationAttempt.objects.all().delete()

    assert list_hours(own_job) == [("running", 2)]


def test_time_before_a_pruned_timeline_does_not_count_as_waiting(machine, own_job, monkeypatch):
    AllocationAttempt.objects.update(started_at=timezone.now())
    machine.passes(HOUR)
    assert list_hours(own_job) == [("waiting", 2), ("running", 1)]

    monkeypatch.setattr(selectors, "NUMBERS", replace(NUMBERS, deployment_events_max=own_job.events.count()))
    assert list_hours(own_job) == [("running", 1)]


@pytest.mark.parametrize(
    ("ends", "reasons"),
    [
        (["evicted", "offline"], ["evicted", "machine_off"]),
        (None, ["waiting", "waiting"]),
        (["of_a_later_release", "evicted"], ["waiting", "evicted"]),
    ],
)
def test_lender_fills_in_the_night_in_which_this_site_was_off(machine, there, lent_job, ends, reasons):
    machine.passes(12 * HOUR)
    report_spans(there, lent_job, [(0, 1), (3, 6), (10, None)], ends)

    first, second = reasons
    assert list_hours(lent_job) == [("running", 1), (first, 2), ("running", 3), (second, 4), ("running", 2)]


def test_silent_lender_leaves_the_time_unknown_until_it_reports_that_the_job_ran(machine, there, lent_job):
    switch_off(machine, there, 8 * HOUR)
    assert list_hours(lent_job) == [("no_contact", 8)]
    document = JobPeriodsSerializer(load_job_periods(again(lent_job), timezone.now())).data
    assert document["periods"][-1]["state"] == "machine_off"
    assert round(document["unknown_s"] / HOUR) == round(document["waiting_s"] / HOUR) == 8

    report_spans(there, lent_job, [(0, None)])
    assert list_hours(lent_job) == [("running", 8)]


@pytest.mark.parametrize("silence", ["shutdown", "end of the agreement"])
def test_run_counts_only_until_the_last_contact_and_no_wait_follows(machine, there, lent_job, silence):
    machine.passes(2 * HOUR)
    report_spans(there, lent_job, [(0, None)])
    machine.passes(HOUR)
    if silence == "shutdown":
        record_goodbye(there.other.did, timezone.now())
    else:
        record_agreement_state(Peer.objects.get(did=there.other.did), has_ended=True)
    machine.passes(HOUR)

    assert list_hours(lent_job) == [("running", 2), ("no_contact", 2)]
    assert round(sum_run_times([lent_job.pk], timezone.now())[lent_job.pk] / HOUR) == 2

    switch_off(machine, there, HOUR)
    assert Part.objects.get().lost_at
    assert list_hours(lent_job) == [("running", 2), ("no_contact", 3)]


def test_time_between_an_end_and_the_next_start_is_no_wait(machine, own_job):
    factories.report_ended(own_job.allocations.get(), "exit_code", 1)
    deployment_advance(own_job.pk)
    machine.passes(3 * HOUR)
    start_ended_deployment(own_job.pk, actor="", name="bob", now=timezone.now())
    job = load_job_periods(again(own_job), timezone.now())
    assert (round(job.waiting_s / HOUR), round(job.stopped_s / HOUR)) == (0, 3)

    document = JobPeriodsSerializer(job).data
    assert round(document["waiting_s"] / HOUR) == 3
    out = Mock(spec=Output)
    print_periods(out, document)
    assert re.search(r"waited [\d.]+ m?s, stopped for 3 h", out.print_line.call_args.args[0])
