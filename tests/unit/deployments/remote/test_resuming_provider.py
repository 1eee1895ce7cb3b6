"""A provider keeps the results of a guest's job, and resumes the job after an eviction without the guest's site."""

import pytest
from django.utils import timezone

from deployments.engine import provider as unattended
from deployments.engine.advance import deployment_advance
from deployments.lending import services as lending
from deployments.lending.selectors import load_lending_status
from deployments.lending.services import resume_lending
from deployments.remote.services.jobs import request_job_stop
from deployments.remote.services.reports import respond_with_job_report
from deployments.results.checkpoints import find_saved_results
from deployments.rules.pins import dump_pins
from deployments.scripts.pins import Pins
from deployments.statements.requests import StopRequested
from node.models import Node, Onboarding, Peer
from tests.support.deployments import factories
from tests.support.deployments.billing import DAY, machine
from tests.support.deployments.eviction import take_back
from tests.support.deployments.fake_orchestrator import FakeOrchestrator
from tests.support.deployments.offline_sites import stay_on
from tests.support.results import store_results
from workers.runner.request import build_work_order
from workers.tasks import sites

__all__ = ["machine"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db]
JOB = factories.make_allocation(
    executor="docker", execution={"type": "docker", "image": "a"}, results=["out"]
)


@pytest.fixture
def guest(node, other):
    Node.objects.update(executors={"docker": {"available": True, "detail": "", "hint": ""}})
    node.refresh_from_db()
    Peer.objects.create(did=other.did, version="0.7.0")
    return FakeOrchestrator(other, node, factories.make_ensemble({"main": JOB}))


def run_job(guest, resume="unattended", leased=False):
    guest.hold("main")
    guest.wish("run", "main", leased=leased, resume=resume, continues=bool(resume) or None).send()
    factories.started(guest.row("main"))
    deployment_advance(guest.key)


def end_attempt(guest, cause="stopped", number=1, left_out=()):
    store_results(guest.row("main", number), "/work/out", "0=1", left_out=left_out)
    factories.report_ended(guest.row("main", number), cause, None)
    deployment_advance(guest.key)


def evict(guest):
    take_back(guest.node)
    end_attempt(guest)


def give_back(node):
    resume_lending(node.identity, timezone.now())
    sweep()


def sweep():
    for key in unattended.list_jobs_awaiting_resume():
        unattended.resume_evicted_job(key, timezone.now())


def test_end_of_a_pause_starts_the_sweep_at_once(node, monkeypatch):
    sent = []
    monkeypatch.setattr(lending, "enqueue_on_commit", lambda task, queue: sent.append((task, queue)))
    resume_lending(node.identity, timezone.now())
    assert sent == [(sites.sweep_remote_work.name, "network")]


def test_evicted_job_is_resumed_with_its_results_when_the_owner_has_finished(node, guest, other):
    run_job(guest)
    evict(guest)
    sweep()
    report = guest.report()["main", 1]
    assert (report.paused, report.interruption, report.observed.attempt) == (True, "evicted", 1)
    assert guest.job.completed_at is None and "has taken it back" in guest.job.reason
    assert [(work.id, work.paused) for work in load_lending_status(other).sleeping] == [(guest.key, True)]

    give_back(node)

    assert not load_lending_status(other).sleeping
    row = guest.row("main")
    assert (row.status, row.attempt, find_saved_results(row).attempt) == ("pending", 2, 1)
    factories.started(row)
    assert deployment_advance(guest.key) == "Running"
    assert not guest.report()["main", 1].paused and guest.report()["main", 1].interruption is None


def test_lender_starts_a_job_with_the_package_versions_from_its_site(guest):
    pins = Pins("a" * 64, "3.12.1", {"torch": "2.9.1"})
    guest.hold("main")

    guest.wish("run", "main", pins=dump_pins(pins)).send()

    assert build_work_order(guest.row("main"), make_folders=False).pins == pins
    assert guest.report()["main", 1].pins == pins


def test_repeated_part_request_does_not_end_the_pause(node, guest):
    run_job(guest)
    evict(guest)
    guest.send(asleep=True)
    assert guest.row("main").awaits_resume
    give_back(node)
    guest.send(asleep=True)
    assert not guest.row("main").stopping and guest.job.asleep_at is None


@pytest.mark.parametrize("options", [{"resume": None}, {"resume": "on_node"}, {"leased": True}])
def test_job_is_given_back_unless_its_site_has_asked_for_the_resume(node, guest, options):
    run_job(guest, **options)
    evict(guest)
    give_back(node)
    assert (guest.row("main").desired, guest.row("main").attempt) == ("retire", 1)


@pytest.mark.parametrize("ended_by", ["stop", "retire", "lender"])
def test_job_that_was_given_up_is_not_resumed(node, guest, ended_by):
    run_job(guest)
    evict(guest)
    if ended_by == "lender":
        request_job_stop(guest.job, StopRequested("alice"))
        deployment_advance(guest.key)
    else:
        guest.wish(ended_by, "main").send()
    give_back(node)
    assert guest.row("main").attempt == 1 and not guest.report()["main", 1].paused


def test_job_is_not_resumed_beyond_the_offline_limit(machine, node, guest):
    run_job(guest)
    evict(guest)
    stay_on(machine, node, 7 * DAY + 1)
    give_back(node)
    assert guest.row("main").attempt == 1 and guest.report()["main", 1].interruption == "site_offline"


def test_job_is_given_back_when_its_machine_is_offboarded(node, guest):
    run_job(guest)
    evict(guest)
    Onboarding.objects.all().delete()
    deployment_advance(guest.key)
    assert guest.row("main").desired == "retire"


@pytest.mark.parametrize(("continues", "saved_attempt"), [(True, 1), (False, None)])
def test_site_of_the_job_decides_whether_a_start_resumes_from_results(guest, continues, saved_attempt):
    run_job(guest)
    guest.wish("stop", "main").send()
    end_attempt(guest)
    guest.wish("run", "main", continues=continues)
    guest.start("main")
    saved = find_saved_results(guest.row("main"))
    assert guest.row("main").attempt == 2 and (saved and saved.attempt) == saved_attempt


@pytest.mark.parametrize(("continues", "saved_attempt"), [(True, 1), (False, None)])
def test_successor_ignores_results_of_an_earlier_placement_unless_it_resumes(guest, continues, saved_attempt):
    run_job(guest)
    guest.wishes.clear()
    guest.send()
    end_attempt(guest)
    guest.hold("main", number=2)
    guest.wish("run", "main", number=2, resume="unattended", continues=continues).send()
    saved = find_saved_results(guest.row("main", 2))
    assert (saved and saved.attempt) == saved_attempt


def test_job_with_incomplete_results_is_not_resumed_from_older_ones(node, guest):
    run_job(guest)
    take_back(node)
    end_attempt(guest, left_out=("1 file of /work/out is missing: the disk of the machine is full",))
    give_back(node)
    assert deployment_advance(guest.key) == "Failed" and "the disk of the machine is full" in guest.job.reason
    assert guest.row("main").attempt == 1


def test_report_says_why_each_interrupted_run_has_ended(node, guest):
    run_job(guest)
    evict(guest)
    give_back(node)
    factories.started(guest.row("main"))
    end_attempt(guest, "engine_restarted")

    report = respond_with_job_report(guest.key, timezone.now())
    assert sorted(report.span_ends) == [("main~1", 0, "evicted"), ("main~1", 1, "offline")]
