"""A site whose work is on a machine that is offline, was taken back, or has paused that work."""

from datetime import timedelta

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.addresses.routes import resolve_service_route
from deployments.costs.rules.spans import to_epoch_second
from deployments.costs.services.budgets import compute_budget_share_s, set_budget
from deployments.engine.advance import deployment_advance
from deployments.logs.rules.query import LogQuery
from deployments.models import Deployment, Part
from deployments.pages.listing import SHOWN_STATES, count_deployments_by_state, load_deployment_listing
from deployments.remote.services import goodbye
from deployments.remote.services.goodbye import record_goodbye
from deployments.remote.services.routing import route_to_site
from deployments.removal import services
from deployments.results.checkpoints import list_due_checkpoints, store_checkpoint
from deployments.services.pause_marks import mark_asleep
from deployments.services.stop import request_deployment_stop
from deployments.sleep.services import wake_sleeping_deployment
from deployments.statements.requests import StopRequested
from deployments.volumes.messages import RECEIVE
from node.models import Notice
from node.peers.rules.delivery import Unreachable
from node.peers.selectors.names import get_site_name
from node.profile.rules.money import Money
from tests.support.deployments import factories
from tests.support.deployments.billing import DAY, HOUR, machine, read_meter
from tests.support.deployments.fake_provider import (
    again,
    collect_bids,
    deliver_report,
    make_messages_due,
    start_remote_deployment,
    step_parts,
    submit_deployment,
)
from tests.support.deployments.offline_sites import switch_off
from workers.logs import remote as logs
from workers.tasks import monitor

__all__ = ["machine"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
DIGEST = "c" * 64


@pytest.fixture(autouse=True)
def limit(machine, there):
    there.terms = {"offline_limit_s": 7 * DAY}


def switch_on(there):
    there.other.failures = []
    for deployment in Deployment.objects.all():
        make_messages_due(deployment)


def interrupt(there, deployment, interruption, **fields):
    report = there.report(deployment.pk)
    for instance in report["Allocations"]:
        instance |= {
            "status": "terminated",
            "wanted": False,
            "given_back": "taken back",
            "execution_id": "first",
        }
        instance |= {"interruption": interruption, **fields}
    deliver_report(there, deployment, report)
    there.status, states = "Completed", there.states
    there.states = dict.fromkeys(states, "terminated")
    deployment_advance(deployment.pk)
    step_parts(deployment)
    there.status, there.states = "Provisioning", states


def place_again(deployment):
    collect_bids(deployment)
    step_parts(deployment)


def run_task(here, there, **fields):
    task = factories.make_allocation(
        executor="docker", execution={"type": "docker", "image": "a"}, results=["out"], **fields
    )
    return start_remote_deployment(here, there, allocations={"one": task})


def list_by_state(deployment):
    """Return what each filter of the list shows to the deployment's owner."""
    listings = {state: load_deployment_listing(deployment.owner, {"status": state}) for state in SHOWN_STATES}
    return {
        state: [row.deployment.pk for row in listing.rows]
        for state, listing in listings.items()
        if listing.rows
    }


def list_sent_checkpoints(there, deployment):
    return [wish.get("Checkpoint") for wish in there.jobs[deployment.pk].instances.values()]


def test_running_deployment_shows_as_not_answering_until_its_offline_machine_returns(machine, here, there):
    deployment = start_remote_deployment(here, there)
    switch_off(machine, there, 30 * DAY)
    name = deployment.allocations.get().node.name
    assert again(deployment).reason.startswith(f"{name} has been unreachable since 1")
    assert count_deployments_by_state(Deployment.objects.all(), {}) == {deployment.shown: 1}
    assert (deployment.shown, deployment.status, deployment.waits_for_machine) == (
        "not_answering",
        "Running",
        True,
    )
    assert list_by_state(deployment) == {"not_answering": [deployment.pk]}
    assert (
        f"one is on {name}, unreachable since"
        in resolve_service_route(deployment.pk, "one").build_refusal().detail
    )

    deliver_report(there, deployment)
    deployment_advance(deployment.pk)
    assert (again(deployment).shown, deployment.reason, deployment.instances.count()) == ("Running", "", 1)


def test_job_that_its_lender_stops_is_listed_apart_from_failures(here, there):
    deployment = run_task(here, there)
    there.states, there.status = {"one": "terminated"}, "Completed"
    deliver_report(there, deployment)
    deployment_advance(deployment.pk)
    step_parts(deployment)

    instance = deployment.allocations.get()
    assert (again(deployment).status, deployment.outcome, instance.standing) == (
        "Failed",
        "failed",
        "stopped",
    )
    assert deployment.reason == f"one was stopped by the lender of {instance.node.name}"
    assert count_deployments_by_state(Deployment.objects.all(), {}) == {deployment.shown: 1}
    assert list_by_state(deployment) == {"stopped_by_lender": [deployment.pk]}


def test_one_notice_lists_all_offline_work_and_one_announces_the_return(
    machine, here, there, django_user_model
):
    here.root.user = django_user_model.objects.create(username="owner")
    here.root.save()
    for name in ("notebook", "training"):
        start_remote_deployment(here, there, metadata={"name": name})
    switch_off(machine, there, 600)
    monitor.notify_of_problems()
    monitor.notify_of_problems()
    switch_on(there)
    monitor.notify_of_problems()
    monitor.notify_of_problems()
    offline, back = Notice.objects.filter(to=here.root).order_by("pk")
    assert "notebook, training" in offline.text and back.kind == "back_online"


def test_goodbye_marks_the_machine_offline_at_once_and_shortens_no_lease(machine, here, there):
    waiting, leased = (
        start_remote_deployment(here, there),
        start_remote_deployment(here, there, spec={"failure_recovery": "redeploy"}),
    )
    record_goodbye(there.other.did, timezone.now())
    deliver_report(there, waiting)  # it was under way
    assert deployment_advance(waiting.pk) == deployment_advance(leased.pk) == "Running"
    assert again(waiting).waits_for_machine and leased.allocations.get().status == "running"


def test_given_up_work_is_not_purged_until_its_offline_limit_passes(machine, here, there):
    deployment = start_remote_deployment(here, there)
    switch_off(machine, there, 600)
    request_deployment_stop(deployment, StopRequested("alice"))
    switch_off(machine, there, 600)
    assert again(deployment).outcome == "unconfirmed"
    services.delete_ended_deployments([deployment.pk], actor="")
    machine.passes(6 * DAY)
    assert services.purge_deleted_deployments(lambda key: None) == 0
    machine.passes(DAY)
    assert services.purge_deleted_deployments(lambda key: None) == 1


def test_request_leaves_a_service_on_an_offline_machine_asleep(machine, here, there):
    service = factories.make_allocation(
        "service", executor="docker", execution={"type": "docker", "image": "a"}
    )
    deployment = start_remote_deployment(here, there, allocations={"one": service}, sleep_after="1h")
    request_deployment_stop(deployment, StopRequested("alice"))
    mark_asleep(deployment, timezone.now())
    there.status = "Completed"
    deployment_advance(deployment.pk)
    step_parts(deployment)
    there.other.failures = [Unreachable("connect", "nobody listens")] * 999

    wake_sleeping_deployment(deployment.pk, "a visitor")  # nobody knows yet that the site is off
    deployment_advance(deployment.pk)
    collect_bids(deployment)
    with pytest.raises(Refusal, match="unreachable since"):
        wake_sleeping_deployment(deployment.pk, "a visitor")
    assert (again(deployment).shown, deployment.failure) == ("sleeping", "")


def test_silent_hours_count_only_once_the_provider_reports_them(machine, here, there):
    deployment, spans = (
        start_remote_deployment(here, there),
        [["one~1", 0, to_epoch_second(timezone.now()), None]],
    )
    deliver_report(there, deployment, there.report(deployment.pk, Metered=spans))
    switch_off(machine, there, 8 * HOUR)
    assert read_meter(given=False)[0] == 0
    deliver_report(there, deployment, there.report(deployment.pk, Metered=spans))
    assert read_meter(given=False)[0] == 8 * HOUR


def test_paid_jobs_share_the_remaining_budget(machine, here, there):
    for there.price in ("1", "3", ""):
        start_remote_deployment(here, there)
    set_budget(here.root, Money.parse({"amount": "12", "currency": "EUR"}))
    machine.passes(HOUR)
    shares = [compute_budget_share_s(part, timezone.now()) for part in Part.objects.order_by("pk")]
    assert shares == [pytest.approx(2 * HOUR), pytest.approx(2 * HOUR), None]


@pytest.mark.parametrize(("retry", "status"), [(0, "Failed"), (1, "Updating")])
def test_paused_task_runs_again_only_with_a_retry_and_keeps_its_results(here, there, retry, status):
    deployment = run_task(here, there, retry=retry)
    ended_at = (timezone.now() - timedelta(days=9)).isoformat()
    interrupt(there, deployment, "site_offline", paused=True, ended_at=ended_at)
    assert (again(deployment).status, list_due_checkpoints().count()) == (status, retry)
    assert logs.list_pending_remote_logs(timezone.now()) == [deployment.allocations.get().pk]


def test_paused_service_continues(here, there):
    deployment = start_remote_deployment(here, there)
    interrupt(there, deployment, "site_offline", paused=True)
    place_again(deployment)
    assert again(deployment).status == "Running"


def test_evicted_task_waits_for_its_results_and_then_continues_with_them(here, there):
    deployment = run_task(here, there)
    interrupt(there, deployment, "evicted")
    assert deployment.bid_requests.count() == 1 and "fetching the results" in again(deployment).reason

    store_checkpoint(list_due_checkpoints().get(), DIGEST)
    deployment_advance(deployment.pk)
    place_again(deployment)
    assert again(deployment).status == "Running" and list_sent_checkpoints(there, deployment) == [DIGEST]


def test_task_can_opt_out_of_resuming_from_its_results(here, there):
    deployment = run_task(here, there, fresh_results=True)
    interrupt(there, deployment, "evicted")
    place_again(deployment)
    assert again(deployment).status == "Running" and list_sent_checkpoints(there, deployment) == [None]
    assert "fresh_results" not in str(there.committed)


def test_evictions_do_not_count_against_the_placement_limit_of_a_launch(here, there):
    there.states = {"one": "pending"}
    deployment = submit_deployment(here)
    for _ in range(5):
        place_again(deployment)
        interrupt(there, deployment, "evicted")
    there.states = {"one": "running"}
    place_again(deployment)
    assert (again(deployment).status, deployment.instances.count()) == ("Running", 6)


def test_goodbye_does_not_claim_that_the_machine_is_off(here, there):
    deployment = start_remote_deployment(here, there)
    record_goodbye(there.other.did, timezone.now())
    text = deployment.events.get(code="lending_site_shut_down").text
    assert text.endswith("was stopped; the work there keeps running unless the machine itself is off")


def test_refused_request_about_a_volume_names_the_site_that_ended_the_agreement(here, there):
    def refuse(*request):
        raise Refusal("peer_ended", "this site has ended its agreement with did:key:z", status=403)

    there.other.answer = refuse
    with pytest.raises(Refusal) as refused:
        route_to_site(there.other.did, RECEIVE, {})
    assert refused.value.detail == f"{get_site_name(there.other.did)} has ended its agreement with this site"
    assert str(refused.value) == refused.value.detail


def test_first_refusal_after_the_end_of_the_agreement_ends_the_state_running(here, there, monkeypatch):
    deployment = start_remote_deployment(here, there)
    woken = []
    monkeypatch.setattr(goodbye, "enqueue_on_commit", lambda task, key, **options: woken.append(key))
    there.refuses["logs"] = Refusal(
        "peer_ended", "this site has ended its agreement with did:key:z", status=403
    )
    with pytest.raises(Refusal) as refused:
        logs.fetch_remote_log_part(deployment.allocations.get(), LogQuery(), "")
    assert refused.value.detail.endswith(" has ended its agreement with this site")
    assert woken == [deployment.pk]

    deployment_advance(deployment.pk)
    deployment = again(deployment)
    assert (deployment.status, deployment.shown) == ("Running", "agreement_ended")
    assert deployment.reason == refused.value.detail
