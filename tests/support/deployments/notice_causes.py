"""Deployments of a person with an account, what happens to them, and the notices that follow."""

from datetime import timedelta
from typing import Any

from django.db.models import F
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from deployments.allocations.rules.assignments import ExecutionEnd
from deployments.allocations.services.lifecycle import select_allocation_relations
from deployments.allocations.services.reports import record_allocation_end
from deployments.engine.advance import deployment_advance
from deployments.models import Deployment, DeploymentEvent
from deployments.notices.events import list_events_to_notify, notify_of_timeline_event
from deployments.rules.failures import Cause
from node.notices.models import Notice
from tests.support.deployments import factories, updates
from tests.support.node.messaging import LocalSite

SECRET = "hunter2-of-the-database"
WHOLE_NODE = {"cpu": {"cores": 2}, "ram": {"size": "256MiB"}, "disk": {"size": "1GiB"}}
ALWAYS = {"failure_recovery": "one_for_one", "restart": {"max": 1000}}


def start_job(
    here: LocalSite, tree: dict[str, Any], owner: Identity | None = None, **asked: Any
) -> Deployment:
    """Submit an ensemble with the name `job`, and let it get as far as it can."""
    row = factories.submit_ensemble(
        here.node, owner or here.person, tree | {"metadata": {"name": "job"}}, **asked
    )
    updates.run_until_settled(row)
    return row


def make_single_ensemble(kind: str = "task", **changes: Any) -> dict[str, Any]:
    """Return an ensemble with one allocation."""
    return factories.make_ensemble({"one": factories.make_allocation(kind, **changes)})


def complete_task(row: Deployment) -> None:
    """Let the only task end well."""
    factories.report_ended(row.allocations.get(), "completed")
    updates.run_until_settled(row)


def crash_allocation(row: Deployment, name: str = "one", times: int = 1) -> None:
    """Let an allocation fail in words that quote a secret, and start again if it may."""
    for _ in range(times):
        allocation = select_allocation_relations(row.instances.filter(name=name).order_by("round")).last()
        assert record_allocation_end(allocation, ExecutionEnd(Cause.EXIT_CODE, f"bad password {SECRET}", 3))
        updates.run_until_settled(row)


def badly_updated(here: LocalSite, **members: Any) -> Deployment:
    """Return a deployment whose second version, with these members, has failed."""
    row = start_job(here, updates.make_service_ensemble(web=updates.make_service()))
    updates.change_ensemble(
        row,
        updates.make_service_ensemble(web=updates.make_service(2, **members)) | {"metadata": {"name": "job"}},
    )
    deployment_advance(row.pk)
    while not row.instances.filter(version__number=2).exclude(execution_id="").exists():
        assert updates.run_worker_step(row)
        deployment_advance(row.pk)
    crash_allocation(row, "web")
    return row


def advance_time(**time: float) -> None:
    """Let time pass for the timelines."""
    DeploymentEvent.objects.update(at=F("at") - timedelta(**time))


def news() -> list[Notice]:
    """Return the notices that the lines so far make, once they have waited."""
    known = list(Notice.objects.values_list("pk", flat=True))
    for line in list_events_to_notify(timezone.now() + timedelta(seconds=NUMBERS.notice_unseen_s)):
        notify_of_timeline_event(line)
    return list(Notice.objects.exclude(pk__in=known).order_by("pk"))


def list_notices() -> list[str]:
    """Return the kind, title and text of each of those."""
    return [format_notice(row) for row in news()]


def format_notice(row: Notice) -> str:
    """Return a notice in one line."""
    return f"{row.kind}: {row.title}. {row.text}"


def list_notice_kinds() -> list[str]:
    """Return their kinds."""
    return [row.kind for row in news()]
