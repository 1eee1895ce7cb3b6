"""A site whose job is evicted, stopped or left on a lent machine, and which results the job continues with."""

from datetime import timedelta

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText
from deployments.bids.services.rounds import list_excluded_sites
from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import start_ended_deployment
from deployments.jobs.selectors import load_job_progress
from deployments.models import BidRequest, Part, ResultsVersion
from deployments.moves import offline_jobs
from deployments.moves.services import move_deployment, plan_move
from deployments.plans.plan import plan_placement
from deployments.remote.services.received_reports import record_returned_sites
from deployments.results.checkpoints import (
    list_due_checkpoints,
    store_checkpoint,
    store_checkpoint_problem,
)
from deployments.results.copies import record_results_copy
from deployments.results.rules.descriptions import AttemptResults, Omission, OmissionKind
from deployments.results.versions import record_results
from deployments.rules.failures import Cause
from deployments.rules.reasons import TRANSIENT
from deployments.selectors import list_placement_warnings
from deployments.services.stop import request_deployment_stop
from deployments.statements.pauses import OwnerUsesGpu, PausedUntilResumed, ServicesPaused
from deployments.statements.requests import StopRequested
from deployments.versions.selectors import load_version_ensemble
from node.models import Node, Onboarding, Peer
from node.workers.downtime import record_downtime
from tests.support.deployments import factories
from tests.support.deployments.billing import DAY, HOUR, machine
from tests.support.deployments.fake_provider import (
    again,
    collect_bids,
    deliver_report,
    make_messages_due,
    offer_capacity,
    start_remote_deployment,
    step_parts,
)
from tests.support.deployments.offline_sites import switch_off
from tests.support.deployments.updates import change_ensemble
from tests.support.reports import report_prepared
from tests.support.results import build_version, pack_files
from workers.results.store import ResultsStore
from workers.tasks import streams

__all__ = ["machine"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
FIRST, SECOND = "c" * 64, "d" * 64
EVICTED = {"status": "terminated", "wanted": False, "given_back": "taken back", "paused": True}
EVICTED |= {"interruption": "evicted", "execution_id": "first"}


@pytest.fixture(autouse=True)
def lender(machine, there, monkeypatch):
    """Let the played site report the facts that a test puts into `there.facts`."""
    there.terms, there.facts = {"offline_limit_s": 7 * DAY}, {"execution_id": "first"}
    usual = there.instance
    monkeypatch.setattr(there, "instance", lambda wish: usual(wish) | there.facts)


def run_job(here, there, spec=None, **fields):
    job = factories.make_allocation(
        executor="docker", execution={"type": "docker", "image": "a"}, results=["out"], **fields
    )
    deployment = start_remote_deployment(here, there, allocations={"one": job}, spec=spec or {})
    step_parts(deployment)
    return deployment


def report(there, deployment, **facts):
    there.facts = facts
    deliver_report(there, deployment)
    deployment_advance(deployment.pk)


def offer_own_machine(here):
    offer_capacity(here)
    Node.objects.update(executors={"docker": {"available": True, "detail": "", "hint": ""}})


def prepare_successor(deployment):
    """Let the site's own machine win a round, and prepare the new instance. Return that."""
    BidRequest.objects.update(created_at=timezone.now() - timedelta(hours=1))
    deployment_advance(deployment.pk)
    collect_bids(deployment)
    successor = deployment.instances.filter(node__site="").latest("round")
    report_prepared(successor)
    deployment_advance(deployment.pk)
    return successor


def evict_and_fetch(there, deployment):
    report(there, deployment, **EVICTED)
    step_parts(deployment)
    store_checkpoint(list_due_checkpoints().get(), FIRST)


def last_request(there, deployment):
    [instance] = there.jobs[deployment.pk].instances.values()
    return instance


def test_job_with_damaged_results_continues_from_the_copy_on_the_same_lender(here, there):
    deployment = run_job(here, there)
    job = deployment.instances.get()
    record_results_copy(job, digest=FIRST, size_bytes=1, places=["/out"], taken_at=timezone.now())
    there.status = "Completed"
    report(there, deployment, status="failed", reason="exit_code")
    step_parts(deployment)
    lost = Omission("the disk of the machine is full", OmissionKind.NO_SPACE)
    record_results(job, AttemptResults(omissions=(lost, Omission.for_retained_path("/out"))), "")

    with pytest.raises(Refusal, match="a start deletes the results"):
        start_ended_deployment(deployment.pk, actor="", name="owner", now=timezone.now())
    start_ended_deployment(deployment.pk, actor="", name="owner", now=timezone.now(), force=True)
    there.status, there.facts = "Provisioning", {"status": "pending", "attempt": 1}
    step_parts(deployment)

    request = last_request(there, deployment)
    assert (request["Checkpoint"], request["Continues"]) == (FIRST, False)
    assert "continues with the copy" in str(deployment.events.get(code="results_passed_over").statement)


def test_job_that_is_started_while_lending_is_paused_waits(here, there):
    deployment = run_job(here, there)
    there.status = "Completed"
    report(there, deployment, status="failed", reason="exit_code")
    step_parts(deployment)
    record_results(deployment.instances.get(), AttemptResults(), "")
    paused = "the owner of this machine has paused lending"

    start_ended_deployment(deployment.pk, actor="", name="owner", now=timezone.now())
    there.facts = {"status": "failed", "reason": "refused", "detail": paused, "attempt": 2}
    there.status, there.declines = (
        "Provisioning",
        [{"check": "lending", "message": paused, "passing": TRANSIENT}],
    )
    step_parts(deployment)
    there.status = "Completed"
    make_messages_due(deployment)
    store_checkpoint(list_due_checkpoints().get(), FIRST)
    deployment_advance(deployment.pk)
    collect_bids(deployment)
    deployment_advance(deployment.pk)

    assert again(deployment).queued_at and paused in deployment.reason
    assert deployment.completed_at is None


def test_evicted_job_stays_assigned_to_its_lender_which_resumes_it(here, there):
    deployment = run_job(here, there)
    report(there, deployment, **EVICTED)
    step_parts(deployment)
    assert (
        again(deployment).waits_for_machine
        and "paused" in deployment.reason
        and "taken back" in deployment.reason
    )
    assert (last_request(there, deployment)["Desired"], Part.objects.get().state) == ("run", "allocated")
    assert last_request(there, deployment)["Resume"] == "unattended"
    assert deployment.bid_requests.count() == 1  # its results have not come yet

    report(there, deployment, attempt=2)

    job = deployment.instances.get()
    assert (again(deployment).status, job.attempt, job.checkpoint_due, job.paused) == (
        "Running",
        2,
        None,
        False,
    )


@pytest.mark.parametrize(
    ("code", "fields", "reason"),
    [
        ("owner_uses_gpu", {"machine": "pc", "quiet_s": 300}, OwnerUsesGpu("pc", 300)),
        (None, None, PlainText("taken back")),
        ("of_a_later_release", {}, PlainText("taken back")),
        ("owner_uses_gpu", {"machine": "p\x00c", "quiet_s": 300}, PlainText("taken back")),
    ],
)
def test_pause_event_names_the_machine_the_cause_and_the_lenders_reason(here, there, code, fields, reason):
    deployment = run_job(here, there)
    report(there, deployment, **EVICTED, stop_reason_code=code, stop_reason_fields=fields)
    step_parts(deployment)

    pause = deployment.events.get(code=ServicesPaused.code).statement
    machine_name = deployment.instances.get().node.name
    assert (pause.machines, pause.cause, pause.reason) == ((machine_name,), Cause.EVICTED, reason)
    assert again(deployment).reason_statement == PausedUntilResumed("one", machine_name, reason)


def test_job_that_finishes_after_its_resume_is_completed(here, there):
    deployment = run_job(here, there)
    evict_and_fetch(there, deployment)
    report(there, deployment, attempt=2, status="completed")
    assert again(deployment).outcome == "completed"


def test_job_continues_elsewhere_only_after_the_lender_has_given_it_up(here, there):
    deployment = run_job(here, there)
    evict_and_fetch(there, deployment)
    offer_own_machine(here)

    successor = prepare_successor(deployment)
    assert (again(successor).desired, deployment.allocations.get().desired) == ("standby", "retire")

    step_parts(deployment)
    assert (again(successor).desired, successor.checkpoint) == ("run", FIRST)


def test_job_takes_its_package_versions_to_the_next_machine(here, there):
    pins = {"inputs": "a" * 64, "python": "3.12.1", "versions": {"torch": "2.9.1+cu126"}, "commits": {}}
    deployment = run_job(here, there)
    report(there, deployment, execution_id="first", pins=pins)
    report(there, deployment, execution_id="first", pins=pins | {"versions": {"torch": "1\n--index-url=x"}})
    evict_and_fetch(there, deployment)
    assert last_request(there, deployment)["Pins"]["versions"] == pins["versions"]
    offer_own_machine(here)

    successor = prepare_successor(deployment)
    step_parts(deployment)

    assert again(successor).pins == pins


def test_job_resumed_before_it_was_given_up_passes_on_its_newer_results(here, there):
    deployment = run_job(here, there)
    evict_and_fetch(there, deployment)
    offer_own_machine(here)
    successor = prepare_successor(deployment)

    there.facts = {"attempt": 2, "status": "running"}
    step_parts(deployment)
    assert again(successor).desired == "standby"
    report(there, deployment, attempt=2, status="terminated")
    assert again(successor).desired == "standby"

    store_checkpoint(list_due_checkpoints().get(), SECOND)
    deployment_advance(deployment.pk)
    assert (again(successor).checkpoint, successor.attempt) == (SECOND, 3)


def test_job_without_complete_results_stays_with_its_lender(here, there):
    deployment = run_job(here, there)
    report(there, deployment, **EVICTED)
    store_checkpoint_problem(list_due_checkpoints().get(), "a file is missing")
    offer_own_machine(here)
    deployment_advance(deployment.pk)
    assert deployment.bid_requests.count() == 1 and deployment.instances.get().awaits_resume


def test_start_follows_an_attempt_that_the_lender_began_before_it_heard_of_the_stop(here, there):
    deployment = run_job(here, there)
    evict_and_fetch(there, deployment)
    request_deployment_stop(deployment, StopRequested("alice"))
    deployment_advance(deployment.pk)
    there.status, there.facts = "Completed", {"attempt": 2, "status": "terminated"}
    step_parts(deployment)

    start_ended_deployment(deployment.pk, actor="", name="owner", now=timezone.now())

    assert deployment.instances.get().desired_attempt == 3


@pytest.mark.parametrize(
    ("status", "cause", "resume", "continues"),
    [
        ("failed", "disk_limit", None, True),
        ("failed", "oom_killed", None, True),
        ("failed", "exit_code", None, True),
        ("failed", "exit_code", False, False),
        ("completed", "completed", None, False),
        ("completed", "completed", True, True),
        ("failed", "max_runtime", False, False),
    ],
)
def test_start_resumes_from_results_unless_the_job_has_finished(
    here, there, status, cause, resume, continues
):
    deployment = run_job(here, there)
    there.status = "Completed"
    report(there, deployment, status=status, reason=cause)
    step_parts(deployment)
    if not continues:
        with pytest.raises(Refusal, match="still on their way"):
            start_ended_deployment(deployment.pk, actor="", name="owner", now=timezone.now(), resume=resume)
        record_results(deployment.instances.get(), AttemptResults(), "")
    start_ended_deployment(deployment.pk, actor="", name="owner", now=timezone.now(), resume=resume)
    there.status, there.facts = "Provisioning", {"status": "pending", "attempt": 1}
    step_parts(deployment)
    assert last_request(there, deployment)["Continues"] is continues


@pytest.mark.parametrize("lender_bids", [True, False])
def test_new_version_of_a_failed_job_prefers_the_machine_with_its_results(here, there, lender_bids):
    deployment = run_job(here, there)
    there.status = "Completed"
    report(there, deployment, status="failed", reason="exit_code")
    step_parts(deployment)
    offer_own_machine(here)  # it would win otherwise
    if not lender_bids:
        there.spoil = lambda bids: []

    fixed = factories.make_allocation(
        executor="docker", execution={"type": "docker", "image": "fixed"}, results=["out"]
    )
    change_ensemble(deployment, {"allocations": {"one": fixed}, "nodes": {"n": {"allocations": ["one"]}}})
    step_parts(deployment)
    there.status, there.facts = "Provisioning", {"status": "pending"}
    deployment_advance(deployment.pk)
    collect_bids(deployment)
    assert bool(deployment.instances.get(version__number=2).node.site) is lender_bids


@pytest.mark.parametrize(
    ("execution", "warning"),
    [({}, ""), ({"read_only": True}, "starts without its results after an interruption")],
)
def test_plan_says_when_a_job_would_start_without_its_results(here, there, execution, warning):
    job = factories.make_allocation(
        executor="docker", execution={"type": "docker", "image": "a"} | execution, results=["out"]
    )
    plan = plan_placement(owner=here.root, node=here.node, ensemble=factories.make_ensemble({"one": job}))
    messages = [problem.message for problem in plan.warnings if problem.path == "results"]
    assert len(messages) == bool(warning) and all(warning in message for message in messages)


def test_leased_job_is_not_resumed_by_its_lender(here, there):
    deployment = run_job(here, there, spec={"failure_recovery": "redeploy"})
    assert last_request(there, deployment)["Resume"] == "on_node"


def lose_lender(machine, here, there, seconds=600, **fields):
    deployment = run_job(here, there, spec={"peer": there.peer_id}, **fields)
    job = deployment.instances.get()
    digest, size = build_version(ResultsStore.for_job(job), ["out"], pack_files(model=b"weights"))
    ResultsVersion.objects.create(allocation=job, attempt=1, digest=digest, size_bytes=size)
    switch_off(machine, there, seconds)
    Node.objects.update(last_seen_at=timezone.now())
    offer_own_machine(here)
    return deployment


def test_move_from_copy_does_not_wait_for_the_offline_machine(machine, here, there):
    deployment = lose_lender(machine, here, there)
    old = deployment.instances.get()
    assert "--from-copy" in list_placement_warnings(again(deployment))[-1].hint
    assert "may run twice" in plan_move(deployment, "", from_copy=True).notes[0]

    move_deployment(deployment, here.root, "", (), now=timezone.now(), deadline_s=None, from_copy=True)
    successor = prepare_successor(deployment)
    streams.keep_results(old.pk)

    assert (again(successor).desired, again(old).reason) == ("run", "abandoned")
    assert successor.checkpoint == ResultsVersion.objects.get().digest
    assert not load_version_ensemble(again(deployment).version_id).nodes["n"].peer

    # The old machine has started the job again at its boot. Its attempt must not take the successor's number.
    report(there, deployment, attempt=2, status="terminated", reason="stopped")
    assert (again(old).attempt, old.reason, again(successor).attempt) == (1, "stopped", 2)


def test_job_that_fails_after_a_move_from_copy_does_not_go_back_to_the_offline_machine(machine, here, there):
    deployment = lose_lender(machine, here, there)
    old = deployment.instances.get()
    move_deployment(deployment, here.root, "", (), now=timezone.now(), deadline_s=None, from_copy=True)
    successor = prepare_successor(deployment)
    streams.keep_results(old.pk)
    factories.report_ended(successor, "exit_code", 1)
    assert deployment_advance(deployment.pk) == "Failed"


def test_move_from_copy_without_capacity_leaves_the_job_waiting(machine, here, there):
    deployment = lose_lender(machine, here, there)
    Onboarding.objects.all().delete()
    move_deployment(deployment, here.root, "", (), now=timezone.now(), deadline_s=None, from_copy=True)
    deployment_advance(deployment.pk)
    collect_bids(deployment)
    machine.passes(HOUR)
    deployment_advance(deployment.pk)
    assert (again(deployment).update, deployment.instances.get().desired) == (None, "run")
    assert "unreachable since" in deployment.events.filter(kind="status").last().text


def test_plain_move_waits_for_the_offline_machine_until_the_owner_gives_up(machine, here, there):
    deployment = lose_lender(machine, here, there)
    old = deployment.instances.get()
    plan = move_deployment(deployment, here.root, here.node.peer_id, (), now=timezone.now(), deadline_s=None)
    successor = prepare_successor(deployment)
    assert "--from-copy" in plan.notes[0] and "--from-copy" in again(deployment).reason
    assert again(successor).desired == "standby"

    move_deployment(deployment, here.root, "", (), now=timezone.now(), deadline_s=None, from_copy=True)
    streams.keep_results(old.pk)

    assert (again(successor).desired, successor.checkpoint) == ("run", ResultsVersion.objects.get().digest)


def move_until_results_are_due(here, there):
    """Return a job whose part at the lender has ended, and whose successor waits for the results."""
    deployment = run_job(here, there)
    offer_own_machine(here)
    move_deployment(deployment, here.root, here.node.peer_id, (), now=timezone.now(), deadline_s=None)
    prepare_successor(deployment)
    there.status, there.facts = "Completed", {"status": "terminated", "reason": "stopped"}
    step_parts(deployment)
    assert deployment.parts.get().state == "ended" and list_due_checkpoints()
    return deployment


def test_lender_is_not_lost_while_it_sends_large_results(machine, here, there):
    deployment = move_until_results_are_due(here, there)
    machine.passes(300)
    deployment_advance(deployment.pk)
    assert deployment.parts.get().lost_at is None and "offline" not in again(deployment).reason


def test_lender_that_was_off_during_a_move_is_asked_for_bids_once_it_answers(machine, here, there):
    deployment = move_until_results_are_due(here, there)
    machine.passes(300)
    Peer.objects.update(last_error_at=timezone.now())
    deployment_advance(deployment.pk)
    record_returned_sites(timezone.now())
    assert list_excluded_sites(deployment) and "unreachable since" in again(deployment).reason

    machine.passes(HOUR)
    Peer.objects.update(last_seen_at=timezone.now(), last_error_at=None)
    record_returned_sites(timezone.now())
    assert not list_excluded_sites(deployment)


def test_move_after_counts_only_the_time_in_which_this_site_was_on(machine, here, there):
    deployment = lose_lender(machine, here, there, 13 * HOUR, move_after="12h")
    record_downtime(here.node, timezone.now() - timedelta(hours=2), timezone.now())
    assert not offline_jobs.map_overdue_jobs(timezone.now())

    machine.passes(HOUR + 1)
    Node.objects.update(last_seen_at=timezone.now())
    assert offline_jobs.map_overdue_jobs(timezone.now()) == {deployment.pk: ["n"]}
    offline_jobs.move_overdue_jobs(deployment.pk, ["n"], timezone.now())
    assert again(deployment).update.from_copy and "move_after" not in str(there.committed)


def test_service_cannot_move_from_a_copy(here, there):
    with pytest.raises(Refusal, match="no running job with results"):
        plan_move(start_remote_deployment(here, there), "", from_copy=True)


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({}, "only a container task that keeps its results"),
        (
            {"results": ["out"], "volume": [{"type": "local", "src": "a", "mount_destination": "/a"}]},
            "volumes cannot",
        ),
    ],
)
def test_move_after_needs_results_and_no_volumes(fields, problem):
    job = factories.make_allocation(
        executor="docker", execution={"type": "docker", "image": "a"}, move_after="12h", **fields
    )
    with pytest.raises(Refusal, match=problem):
        factories.parse_or_refuse(factories.make_ensemble({"one": job}))


def test_reported_progress_bar_stays_without_its_rate_while_the_job_is_evicted(here, there):
    deployment = run_job(here, there)
    bar = {"at": "2026-01-01T00:00:00Z", "done": 4, "total": 10, "rate_per_s": 2, "later_field": 1}
    report(there, deployment, execution_id="first", progress_bar=bar)
    assert load_job_progress(here.root, [deployment])[deployment.pk].words == "4 of 10 · 2 it/s"
    assert load_job_progress(here.person, [deployment]) == {}
    report(there, deployment, **EVICTED)
    assert load_job_progress(here.root, [deployment])[deployment.pk].words == "4 of 10"


@pytest.mark.parametrize(
    ("figures", "age_s", "is_shown"),
    [
        ({"done": 9, "total": 9}, 5, True),
        ({"done": 9, "total": 9}, 60, False),
        ({"done": 9, "unit": "B"}, 60, False),
        ({"done": 8, "total": 9}, 60, True),
    ],
)
def test_full_bar_is_the_progress_only_for_a_moment(here, there, figures, age_s, is_shown):
    deployment, at = run_job(here, there), timezone.now() - timedelta(seconds=age_s)
    report(there, deployment, execution_id="first", progress_bar={"at": at.isoformat(), **figures})
    assert bool(load_job_progress(here.root, [deployment])) == is_shown
    deployment.allocations.update(status="completed", ended_at=at + timedelta(seconds=1))
    assert load_job_progress(here.root, [deployment])


def test_owner_without_the_capability_to_read_logs_sees_no_progress(here, there):
    deployment = run_job(here, there)
    report(there, deployment, execution_id="first", progress_bar={"at": "2026-01-01T00:00:00Z", "done": 4})
    assert load_job_progress(deployment.owner, [deployment])
    deployment.owner = factories.make_owner("without-rights")
    assert load_job_progress(deployment.owner, [deployment]) == {}
