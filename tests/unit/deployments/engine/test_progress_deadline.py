"""A deadline counts only the time without progress: in a launch, an update and a later attempt, and on a lender."""

from collections.abc import Callable
from datetime import timedelta

import pytest
from django.utils import timezone

from deployments.allocations.rules.assignments import ProgressReport
from deployments.allocations.services.reports import store_instance_reports
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.rules.progress import Progress, ProgressKind, build_blocked_progress
from node.machines.services.ledger import delete_expired_reservations
from tests.support.deployments import factories
from tests.support.deployments.fake_provider import (
    FakeProvider,
    again,
    collect_bids,
    deliver_report,
    step_parts,
    submit_deployment,
)
from tests.support.deployments.updates import change_ensemble
from tests.support.node.messaging import LocalSite
from tests.support.runner import make_start_action
from workers.runner import action
from workers.runner.action import build_attempt_fields

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
PassTime = Callable[[float], None]


@pytest.fixture
def pass_time(monkeypatch: pytest.MonkeyPatch) -> PassTime:
    """Return a function that moves the site's clock on by some seconds."""

    def move_clock(seconds: float) -> None:
        read_clock = timezone.now
        monkeypatch.setattr(timezone, "now", lambda: read_clock() + timedelta(seconds=seconds))

    return move_clock


def make_service_ensemble(command: str = "serve") -> dict[str, object]:
    execution = {"type": "process", "cmd": [command]}
    return factories.make_ensemble({"one": factories.make_allocation("service", execution=execution)})


def launch(deadline_s: float = 100) -> Deployment:
    node, owner = factories.make_node(), factories.make_owner()
    deployment = factories.submit_ensemble(node, owner, make_service_ensemble(), deadline_s=deadline_s)
    assert deployment_advance(deployment.pk) == states.PROVISIONING
    return deployment


def report_progress(deployment: Deployment, progress: Progress) -> None:
    row = deployment.instances.get(status="pending")
    store_instance_reports(
        [ProgressReport(**build_attempt_fields(row), text=progress.text, kind=progress.kind)]
    )


def report_slow_pull(deployment: Deployment, pass_time: PassTime) -> None:
    """Report a pull of half an hour, which is longer than the deadline and the commit together."""
    status = again(deployment).status
    for percent in range(20):
        report_progress(deployment, Progress(f"image {percent} %"))
        pass_time(90)
        delete_expired_reservations(timezone.now())
        assert deployment_advance(deployment.pk) == status


def test_slow_pull_outlasts_the_deadline_and_keeps_its_capacity(pass_time: PassTime) -> None:
    report_slow_pull(deployment := launch(), pass_time)
    assert factories.started(deployment.allocations.get())
    assert deployment_advance(deployment.pk) == states.RUNNING


def test_pull_that_stands_still_fails_with_that_reason(pass_time: PassTime) -> None:
    report_slow_pull(deployment := launch(), pass_time)
    report_progress(deployment, Progress("image 19 %"))
    pass_time(11)
    assert deployment_advance(deployment.pk) == states.SHUTTING_DOWN
    assert again(deployment).failure.endswith("waited for one (image 19 %; no progress for 100 s)")
    assert "made no progress for 100 s: image 19 %" in deployment.reasons[0]["message"]


@pytest.mark.parametrize(
    ("obstacle", "early_ends"),
    [
        (Progress("waiting: the registry cannot be reached", ProgressKind.WAITING), 0),
        (build_blocked_progress("cannot fetch its files"), 0),
        (Progress("runs its post_start hook"), 1),
    ],
)
def test_start_that_fails_again_and_again_reaches_its_deadline(
    pass_time: PassTime, obstacle: Progress, early_ends: int
) -> None:
    deployment = launch()
    report_progress(deployment, obstacle)
    Allocation.objects.update(early_ends=early_ends)
    for progress in (Progress("image 0 %"), obstacle) * 2:
        pass_time(26)
        report_progress(deployment, progress)
    assert deployment_advance(deployment.pk) == states.SHUTTING_DOWN


def test_first_steps_of_a_retry_are_no_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    (first_try := make_start_action(Allocation())).retry_later("waiting: a port is in use")
    retry = make_start_action(Allocation(), progress=first_try.progress)
    retry.report_progress("image 0 %")
    assert (retry.progress.text, retry.progress.is_work) == ("image 0 %", False)
    monkeypatch.setattr(action, "REPEATED_STEPS_S", 0)
    slow_retry = make_start_action(Allocation(), progress=first_try.progress)
    slow_retry.report_progress("image 1 %")
    assert slow_retry.progress.is_work


def test_update_with_a_slow_pull_is_not_rolled_back(pass_time: PassTime) -> None:
    deployment = launch()
    factories.started(deployment.allocations.get())
    deployment_advance(deployment.pk)
    change_ensemble(deployment, make_service_ensemble("new"))
    assert deployment_advance(deployment.pk) == states.UPDATING
    report_slow_pull(deployment, pass_time)
    assert deployment.updates.get().state == states.UpdateState.ROLLING
    pass_time(600)
    deployment_advance(deployment.pk)
    assert "made no progress for 600 s: image 19 %" in deployment.updates.get().reason


@pytest.mark.django_db(transaction=True, databases=["default", "nonces"])
def test_progress_on_a_lender_postpones_the_deadline(here: LocalSite, there: FakeProvider) -> None:
    there.states = {"one": "pending"}
    deployment = submit_deployment(here)
    collect_bids(deployment)
    step_parts(deployment)

    def report_at_deadline(text: str) -> str:
        Deployment.objects.update(deadline_at=timezone.now())
        report = there.report(deployment.pk)
        report["Allocations"][0]["progress"] = text
        deliver_report(there, deployment, report)
        return deployment_advance(deployment.pk)

    assert report_at_deadline("installing packages: 1 MiB") == states.PROVISIONING
    assert report_at_deadline("installing packages: 2 MiB") == states.PROVISIONING
    assert deployment.allocations.get().progress == "installing packages: 2 MiB"
    assert report_at_deadline("installing packages: 2 MiB") == states.SHUTTING_DOWN
