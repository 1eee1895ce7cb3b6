"""An idle deployment sleeps, a use wakes it, and nothing takes it for ended. Its containers are played."""

from dataclasses import replace
from datetime import timedelta

import pytest
from django.db import connection
from django.db.models import QuerySet
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from capabilities.models import Organisation, Team
from capabilities.rules.refusal import Refusal
from deployments.addresses.traffic import record_deployment_uses
from deployments.chains.selectors import list_due_waiters
from deployments.engine.advance import (
    deployment_advance,
    handle_freed_resources,
    list_advanceable_deployments,
)
from deployments.engine.desired_state import request_allocation_stop
from deployments.ensemble.parse import parse_ensemble
from deployments.exec.rules import SshCommand
from deployments.messages import After
from deployments.models import AllocationSample, ExecSession, Schedule, Sleep
from deployments.notices.events import notify_of_timeline_event
from deployments.pages.form.draft import find_form_draft, start_draft
from deployments.pages.listing import load_deployment_listing
from deployments.removal.services import prune_old_deployments
from deployments.schedules.clock import advance_schedule
from deployments.services.stop import request_deployment_stop
from deployments.sleep.rules import InstanceActivity, is_busy
from deployments.sleep.selectors import describe_wake_progress, load_instance_activities
from deployments.sleep.services import wake_sleeping_deployment
from deployments.statements.requests import StopRequested
from deployments.submission.submitted_file import apply_site_defaults
from deployments.usage.rules import Period
from deployments.usage.selectors import sum_sleep_savings
from deployments.versions.pending_work import iter_planned_work
from node.actors.invocation import invoke
from node.models import Node, Reservation
from node.notices.models import Notice
from tests.support.deployments import factories
from tests.support.deployments.behaviors import site
from tests.support.deployments.idle_time import check_for_idleness, fall_asleep
from tests.support.deployments.notebooks import (
    DATA,
    ask,
    make_notebook,
    start_notebook,
    unmeasured,
    wake_deployment,
)
from tests.support.deployments.predicted_facts import check_predicted_facts
from tests.support.deployments.updates import (
    change_ensemble,
    make_service,
    make_service_ensemble,
    run_until_settled,
    run_worker_step,
)
from workers.tasks.orchestrate import scale_on_demand_deployments

__all__ = ["check_predicted_facts", "site", "unmeasured"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def test_owner_is_notified_only_before_the_first_sleep(site):
    row = start_notebook(site)
    check_for_idleness(row, 23)
    assert not Notice.objects.exists()
    check_for_idleness(row, 25)
    assert row.status == "Running"
    check_for_idleness(row, 31)
    assert (row.status, row.outcome, row.shown) == ("Completed", "stopped", "sleeping")
    assert not Reservation.objects.exists()
    fall_asleep(wake_deployment(row))
    for line in row.events.filter(untold=True):
        notify_of_timeline_event(line.pk)
    assert Notice.objects.get().title.startswith("lab sleeps in 6 min")


@pytest.mark.parametrize(
    "activity",
    [
        InstanceActivity(60),
        InstanceActivity(0, 1e6),
        InstanceActivity(0, 0, [0, 80]),
        InstanceActivity(0, 0, [None]),
        None,
    ],
)
def test_busy_or_unmeasured_deployment_never_sleeps(site, activity):
    row = start_notebook(site)
    for hours in (1, 2, 3):
        check_for_idleness(row, hours * 60, activity)
    check_for_idleness(row, 200)
    assert row.status == "Running" and not Notice.objects.exists()


def test_low_traffic_counts_as_activity_only_on_a_public_port():
    spec = factories.parse_or_refuse(make_notebook())[0].allocations["lab"]
    assert [is_busy(spec, InstanceActivity(0, 300), cores=1, public=public) for public in (True, False)] == [
        True,
        False,
    ]


def test_activity_is_computed_only_from_two_recent_samples_of_one_attempt(site):
    row, now = start_notebook(site), timezone.now()
    lab = row.allocations.get()

    def sample(age_s, cpu_s, attempt=1):
        at = now - timedelta(seconds=age_s)
        AllocationSample.objects.create(allocation=lab, at=at, attempt=attempt, cpu_ns=cpu_s * 10**9)

    for figures in ((600, 0), (30, 0, 0), (20, 1)):
        sample(*figures)
    assert load_instance_activities([row], now) == {}
    sample(0, 6)
    assert load_instance_activities([row], now)[lab.pk].cpu_percent == 25
    sample(-1, 0)  # a counter that falls says nothing
    assert load_instance_activities([row], now) == {}


def test_use_resets_the_idle_timer(site):
    row = start_notebook(site)
    check_for_idleness(row, 25)
    record_deployment_uses([row.pk], timezone.now() + timedelta(minutes=29))
    for minutes in (30, 59):
        check_for_idleness(row, minutes)
        assert row.status == "Running"
    check_for_idleness(row, 61)
    assert row.sleeping


def test_wake_reuses_the_container_and_the_price(site):
    row = start_notebook(site)
    before, rounds = row.allocations.get(), list(row.bid_requests.all())
    after = wake_deployment(fall_asleep(row)).instances.get()
    assert (row.status, row.asleep_at, after.pk, after.attempt) == ("Running", None, before.pk, 2)
    assert after.workload.keep_container and list(row.bid_requests.all()) == rounds
    assert row.events.filter(text="bob woke it").exists()


def test_wake_without_capacity_queues_and_keeps_the_container(site):
    row = fall_asleep(start_notebook(site))
    before = row.allocations.get()
    other = start_notebook(site, make_service_ensemble(job=make_service(cores=1.5)), site.bob)
    assert other.status == "Running"
    assert wake_deployment(row).status == "Preparing"
    assert describe_wake_progress(row.pk) == "it waits for capacity, at place 1 of 1 in the queue"
    site.ask(site.bob, "shutdown", ID=other.pk)
    run_until_settled(other)
    handle_freed_resources(site.node)
    run_until_settled(row)
    assert (row.status, row.instances.get().pk) == ("Running", before.pk)
    assert row.bid_requests.filter(round=before.round).exists()


def test_version_applied_while_queued_is_the_one_that_wakes(site):
    row = fall_asleep(start_notebook(site))
    start_notebook(site, make_service_ensemble(job=make_service(cores=1.5)), site.bob)
    change_ensemble(wake_deployment(row), make_notebook(lab=make_service(2, cores=0.25)))
    run_until_settled(row)
    assert (row.status, row.asleep_at, row.allocations.get().workload.image) == ("Running", None, "web:2")


def test_wake_that_timed_out_in_the_queue_is_retried_on_next_use(site):
    row = fall_asleep(start_notebook(site))
    other = start_notebook(site, make_service_ensemble(job=make_service(cores=1.5)), site.bob)
    rows, earlier = type(row).objects.filter(pk=wake_deployment(row).pk), timezone.now() - timedelta(hours=1)
    rows.update(queue_until=earlier)
    run_until_settled(row)
    assert (row.status, row.sleeping) == ("Failed", True)
    with pytest.raises(Refusal, match="cannot wake: not placed within its time in the queue"):
        wake_deployment(row)
    site.ask(site.bob, "shutdown", ID=other.pk)
    run_until_settled(other)
    rows.update(completed_at=earlier)
    assert wake_deployment(row).status == "Running"


def test_redeployable_deployment_wakes_elsewhere_if_its_machine_is_full(site):
    given = make_notebook()
    given["nodes"]["here"]["failure_recovery"] = "redeploy"
    row = fall_asleep(start_notebook(site, given))
    start_notebook(site, make_service_ensemble(job=make_service(cores=1.5)), site.bob)
    second = factories.make_node()
    Node.objects.update(last_seen_at=timezone.now())
    run_until_settled(wake_deployment(row))
    assert (row.status, row.asleep_at, row.allocations.get().node) == ("Running", None, second)


@pytest.mark.parametrize(
    ("volumes", "cores_elsewhere"), [([], 0), ([], 1), (DATA, 2)], ids=["alone", "small", "volume"]
)
def test_deployment_bound_to_its_machine_waits_with_its_container(site, volumes, cores_elsewhere):
    given = make_notebook(lab=make_service(cores=1.5, volume=volumes))
    given["nodes"]["here"]["failure_recovery"] = "redeploy"
    row = fall_asleep(start_notebook(site, given))
    before = row.allocations.get()
    other = start_notebook(site, make_service_ensemble(job=make_service(cores=1.5)), site.bob)
    if cores_elsewhere:
        factories.make_node(cpu_centicores=cores_elsewhere * 100)
        Node.objects.update(last_seen_at=timezone.now())
    assert (wake_deployment(row).status, row.instances.get().desired) == ("Preparing", "run")
    site.ask(site.bob, "shutdown", ID=other.pk)
    run_until_settled(other)
    handle_freed_resources(site.node)
    run_until_settled(row)
    assert (row.status, row.instances.get().pk) == ("Running", before.pk)


def test_manually_stopped_service_stays_stopped_after_a_wake(site):
    row = start_notebook(site, make_notebook(lab=make_service(), debug=make_service()))
    request_allocation_stop(row.allocations.get(name="debug"), actor="", name="alice")
    run_until_settled(row)
    wake_deployment(fall_asleep(row))
    assert dict(row.allocations.values_list("name", "status")) == {"lab": "running", "debug": "terminated"}


def test_failed_task_stays_failed_after_a_wake(site):
    row = start_notebook(site, make_notebook(lab=make_service(), job=make_service() | {"type": "task"}))
    factories.report_ended(row.allocations.get(name="job"), "exit_code", 1)
    run_until_settled(row)
    for _ in range(2):
        assert wake_deployment(fall_asleep(row)).status == "Running"
        assert row.allocations.values_list("status", "attempt").get(name="job") == ("failed", 1)


def test_stopped_deployment_is_not_woken_by_use(site):
    row = fall_asleep(start_notebook(site))
    site.ask(site.alice, "shutdown", ID="lab")
    assert wake_deployment(row).shown == "stopped"
    assert Sleep.objects.get().ended_at


def test_a_stop_waits_for_a_wake_that_has_the_lock(site, monkeypatch):
    row, lock = fall_asleep(start_notebook(site)), QuerySet.select_for_update

    def after_a_wake(rows, **options):
        monkeypatch.setattr(QuerySet, "select_for_update", lock)
        wake_sleeping_deployment(row.pk, "bob")
        return lock(rows, **options)

    monkeypatch.setattr(QuerySet, "select_for_update", after_a_wake)
    request_deployment_stop(row, StopRequested("alice"))
    run_until_settled(row)
    assert row.events.filter(text="bob woke it").exists()
    assert (row.desired, row.asleep_at) == ("stop", None)


def test_wake_is_refused_beyond_the_owners_quota(site):
    row = fall_asleep(start_notebook(site))
    ask(site, "/dms/node/quota/set", Identity="alice", Deployments=1)
    start_notebook(site, make_service_ensemble(other=make_service()))
    with pytest.raises(Refusal, match=r"cannot wake.*quota"):
        wake_deployment(row)
    row.refresh_from_db()
    assert row.sleeping and Notice.objects.filter(title="lab cannot wake").count() == 1


def test_the_work_of_a_closed_account_does_not_wake(site):
    row = fall_asleep(start_notebook(site))
    type(site.alice.user).objects.filter(pk=site.alice.user_id).update(is_active=False)
    with pytest.raises(Refusal, match="is closed"):
        wake_deployment(row)


def test_terminal_request_wakes_a_deployment_only_for_authorized_users(site):
    row = fall_asleep(start_notebook(site))
    for who, code, sleeping in ((site.bob, "not_found", True), (site.alice, "waking", False)):
        with pytest.raises(Refusal) as refused:
            invoke(
                identity=who, path="/dms/node/allocation/exec", payload={"EnsembleID": row.pk}, source="rest"
            )
        row.refresh_from_db()
        assert (refused.value.code, row.sleeping) == (code, sleeping)


def test_sleeping_deployment_is_not_treated_as_ended(site):
    given = make_notebook(lab=make_service(volume=DATA))
    row = start_notebook(site, given)
    after = [After(name=row.pk, any_end=True)]
    factories.submit_ensemble(
        site.node, site.alice, factories.make_ensemble({"next": factories.make_allocation()}), after=after
    )
    fall_asleep(row)
    assert site.ask(site.alice, "prune", All=True)["Total"] == 0
    assert prune_old_deployments(timezone.now() + timedelta(days=4_000)) == 0
    assert not list_due_waiters()
    assert [work.by for work in iter_planned_work()] == [row]
    with pytest.raises(Refusal, match="writes to the same volume"):
        start_notebook(site, given)


def test_list_distinguishes_sleeping_from_stopped_deployments(site):
    row, other = (
        fall_asleep(start_notebook(site)),
        start_notebook(site, make_service_ensemble(other=make_service())),
    )
    site.ask(site.alice, "shutdown", ID=other.pk)
    run_until_settled(other)
    assert load_deployment_listing(site.alice, {}).totals == {"sleeping": 1, "stopped": 1}
    for state, expected in (("sleeping", row), ("stopped", other)):
        assert [line.deployment for line in load_deployment_listing(site.alice, {"status": state}).rows] == [
            expected
        ]


def test_a_replacement_ends_the_sleep_once_it_is_prepared(site):
    old = fall_asleep(start_notebook(site))
    new = factories.submit_ensemble(site.node, site.alice, make_notebook(), replace_same=True)
    old.refresh_from_db()
    assert old.sleeping
    with CaptureQueriesContext(connection):  # the plan cannot foresee that a predecessor has ended already
        run_until_settled(new)
    run_until_settled(new)
    assert (new.status, wake_deployment(old).shown) == ("Running", "stopped")


def test_deployment_wakes_while_its_successor_waits_and_only_one_writes(site):
    given = make_notebook(lab=make_service(volume=DATA))
    old = fall_asleep(start_notebook(site, given))
    new = factories.submit_ensemble(site.node, site.alice, given, replace_same=True)
    deployment_advance(new.pk)
    assert wake_deployment(old).status == "Running"
    run_worker_step(new)
    run_until_settled(new)
    assert (old.instances.get().status, new.instances.get().execution_id) == ("running", "")
    run_until_settled(old)
    run_until_settled(new)
    assert (new.status, wake_deployment(old).shown) == ("Running", "stopped")
    with pytest.raises(Refusal, match="writes to the same volume"):
        site.ask(site.alice, "start", ID=old.pk)


def test_new_version_starts_a_sleeping_deployment(site):
    row = fall_asleep(start_notebook(site))
    change_ensemble(row, make_notebook(lab=make_service(2)))
    run_until_settled(row)
    assert (row.status, row.asleep_at, row.allocations.get().workload.image) == ("Running", None, "web:2")


def test_use_does_not_wake_a_deployment_outside_its_hours(site):
    row = fall_asleep(start_notebook(site, make_notebook() | {"hours": "mon-sun 08:00-18:00"}))
    evening = timezone.now().replace(hour=20) + timedelta(days=1)
    advance_schedule(Schedule.objects.get().pk, evening)
    assert wake_deployment(row).shown == "stopped"
    advance_schedule(Schedule.objects.get().pk, evening + timedelta(hours=13))
    run_until_settled(row)
    assert row.status == "Running"


def test_usage_reports_the_hours_saved_by_sleep(site):
    row = fall_asleep(start_notebook(site))
    later = row.asleep_at + timedelta(hours=4)
    assert sum_sleep_savings(site.alice, Period.DAY, later).figures()["cores_held"] == 6
    assert sum_sleep_savings(site.alice, Period.NOW, later).figures()["cores_held"] == 1.5
    assert sum_sleep_savings(site.bob, Period.DAY, later).figures()["cores_held"] == 0


def test_periodic_sweeps_make_no_extra_queries_for_sleeping_deployments(site):
    def queries():
        with CaptureQueriesContext(connection) as asked:
            scale_on_demand_deployments()
            assert list_advanceable_deployments(site.node, timezone.now()) == []
        return len(asked)

    before = queries()
    for _ in range(3):
        fall_asleep(start_notebook(site))
    assert queries() <= before


@pytest.mark.parametrize(("asked", "hours"), [(None, 1), ("30m", 0.5), ("2d", 8), ("never", 8)])
def test_operator_sets_default_and_maximum_idle_time_for_gpu_work(site, asked, hours):
    ask(site, "/dms/node/preferences/set", Preferences={"gpu_sleep_after": 1, "gpu_sleep_after_max": 8})
    given = make_service_ensemble(lab=make_service()) | ({"sleep_after": asked} if asked else {})
    assert apply_site_defaults(site.alice, factories.parse_or_refuse(given)[0])[1] == []
    given["allocations"]["lab"]["resources"]["gpus"] = [{}]
    ensemble, notices = apply_site_defaults(site.alice, factories.parse_or_refuse(given)[0])
    assert (ensemble.sleep_after_s, bool(notices)) == (hours * 3_600, asked != "30m")


@pytest.mark.parametrize(
    ("given", "said"),
    [
        (
            factories.make_ensemble({"job": factories.make_allocation()}, sleep_after="1h"),
            "only services sleep",
        ),
        (
            factories.make_ensemble({"box": factories.make_allocation("service")}, sleep_after="1h"),
            "only containers keep",
        ),
        (make_notebook() | {"sleep_after": 30}, "alone means nanoseconds"),
    ],
)
def test_ensemble_that_cannot_sleep_is_refused_with_a_reason(given, said):
    with pytest.raises(Refusal, match=f"sleep_after: .*{said}"):
        factories.parse_or_refuse(given)


def test_form_writes_sleep_after_into_the_ensemble_and_reads_it_back(site):
    text = replace(start_draft(site.alice, "jupyterlab"), sleep_after="45m").ensemble()
    assert parse_ensemble(text).require_ensemble().sleep_after_s == 2_700
    again = find_form_draft(site.alice, text)
    assert (again.template.name, again.sleep_after) == ("jupyterlab", "45m")


def test_owner_needs_no_role_in_the_team_to_wake_their_service(site):
    row = start_notebook(site)
    row.team = Team.objects.create(name="a", organisation=Organisation.objects.create(name="lab"))
    row.save()
    fall_asleep(row)
    assert wake_deployment(row).status == "Running"


@pytest.mark.parametrize(("tty", "status"), [(False, "Running"), (True, "Completed")])
def test_idle_ssh_command_prevents_sleep_unless_it_has_a_terminal(site, tty, status):
    row = start_notebook(site)
    later = timezone.now() + timedelta(hours=2)
    ExecSession.objects.create(
        allocation=row.allocations.get(),
        owner=site.alice,
        command=SshCommand("sleep 9999").argv,
        tty=tty,
        expires_at=later,
        seen_at=later,
    )
    for minutes in (25, 60):
        check_for_idleness(row, minutes)
    assert row.status == status
