"""The progress bar of a job travels from its provider to its orchestrator in the regular reports."""

from datetime import UTC, datetime, timedelta

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules.assignments import ProgressReport
from deployments.allocations.services.reports import store_instance_reports
from deployments.engine.advance import deployment_advance
from deployments.jobs.progress_services import store_progress_bar
from deployments.jobs.rules.progress import ProgressBar
from deployments.models import Job
from deployments.remote.services.reports import find_due_job_report
from deployments.services import timeline
from tests.support.deployments import factories
from tests.support.deployments.fake_orchestrator import FakeOrchestrator
from workers.runner.action import build_attempt_fields

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
BAR = ProgressBar(at=datetime(2026, 1, 1, tzinfo=UTC), description="Epoch 3", done=4, total=10, percent=40)


def test_new_bar_waits_for_the_next_regular_report(node, other) -> None:
    guest = FakeOrchestrator(other, node, factories.make_ensemble({"main": factories.make_allocation()}))
    guest.hold("main")
    guest.wish("run", "main").send()
    factories.started(guest.row("main"))
    deployment_advance(guest.key)
    assert guest.report()["main", 1].progress_bar is None
    store_progress_bar(guest.row("main"), BAR)
    now = timezone.now()
    assert find_due_job_report(guest.key, now) is None
    report = find_due_job_report(guest.key, now + timedelta(seconds=NUMBERS.job_report_s))
    assert report is not None
    assert [instance.progress_bar for instance in report.state.parse_instance_reports()] == [BAR]


def test_step_of_a_start_is_reported_later_than_the_start(node, other, monkeypatch) -> None:
    guest = FakeOrchestrator(other, node, factories.make_ensemble({"main": factories.make_allocation()}))
    guest.hold("main")
    guest.wish("run", "main").send()
    delays_s: list[float] = []
    monkeypatch.setattr(timeline, "enqueue_on_commit", lambda *_, queue, after_s: delays_s.append(after_s))
    store_instance_reports([ProgressReport(**build_attempt_fields(guest.row("main")), text="fetching files")])
    factories.started(guest.row("main"))
    assert delays_s == [timeline.PROGRESS_REPORT_S, 0]


def test_step_right_after_a_report_does_not_hold_up_the_end(node, other) -> None:
    guest = FakeOrchestrator(other, node, factories.make_ensemble({"main": factories.make_allocation()}))
    guest.hold("main")
    guest.wish("run", "main").send()
    factories.started(guest.row("main"))
    deployment_advance(guest.key)
    guest.report()
    Job.objects.update(next_at=timezone.now() + timedelta(hours=1))
    soon = datetime.fromtimestamp(Job.objects.get().sequence / 1e6 + 0.01, UTC)
    store_instance_reports([ProgressReport(**build_attempt_fields(guest.row("main")), text="storing")])
    assert find_due_job_report(guest.key, soon) is None
    assert find_due_job_report(guest.key, soon + timedelta(seconds=timeline.PROGRESS_REPORT_S))
    factories.report_ended(guest.row("main"), "exit_code")
    assert find_due_job_report(guest.key, soon)
