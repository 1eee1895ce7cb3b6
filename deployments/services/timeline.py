"""The timeline of a deployment, and what tells pages and other sites of a change."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import datetime
from typing import Any

from django.db.models import QuerySet

from capabilities.models import Identity
from capabilities.rules.statements import Statement
from capabilities.selectors import get_site_identity
from capabilities.statement_columns import build_event_columns
from deployments.models import Allocation, Deployment, DeploymentEvent
from deployments.rules import states
from deployments.rules.events import EventKind, News
from deployments.rules.node_notices import dump_node_notices, has_node_notice, load_node_notices
from deployments.statements.attempts import ServiceStarted, ServiceStarting
from deployments.statements.service_notices import ServiceNotice
from deployments.statements.status import EverythingStarted, Starting
from node.pages.live import publish_live_update
from node.selectors import get_own_site_name
from node.wake import NETWORK_QUEUE, enqueue_on_commit

# The task that reports a job to its orchestrator.
REPORT_TASK = "workers.tasks.sites.report"
PROGRESS_REPORT_S = 1.0
_event_batch: ContextVar[list[DeploymentEvent] | None] = ContextVar("timeline", default=None)


def record_timeline_event(
    deployment: Deployment,
    kind: EventKind,
    statement: Statement,
    *,
    allocation: Allocation | None = None,
    actor: str = "",
    news: News | None = None,
    **data: Any,
) -> None:
    """Add a line to the deployment's timeline. With `news`, its owner may get a notice."""
    # The orchestrator tells of a job, and an array of its tasks.
    needs_notice = news is not None and not deployment.site and not deployment.is_array_task
    if _is_actor_hidden(deployment, actor):
        statement, actor = _attribute_to_site(statement, actor), get_site_identity().did
    event = DeploymentEvent(
        deployment=deployment,
        allocation=allocation,
        kind=kind,
        **build_event_columns(statement),
        actor=actor,
        data=data,
        news=news,
        untold=needs_notice or None,
    )
    if (batch := _event_batch.get()) is None:
        event.save()
    else:
        batch.append(event)


def _is_actor_hidden(deployment: Deployment, actor: str) -> bool:
    """Say whether the actor appears as the site. A guest account sees no other person; the audit log names them."""
    return bool(actor) and deployment.owner.is_guest_account and actor != deployment.owner.did


def choose_actor_name(deployment: Deployment, actor: str, name: str) -> str:
    """Return the name under which the owner of a deployment reads of the person with the DID `actor`."""
    return get_own_site_name() if _is_actor_hidden(deployment, actor) else name


def _attribute_to_site(statement: Statement, actor: str) -> Statement:
    names = {actor, *Identity.objects.filter(did=actor).values_list("name", flat=True)}
    return statement.replace_values(str, lambda text: get_own_site_name() if text in names else text)


@contextmanager
def batch_timeline_events() -> Iterator[None]:
    """Write the lines of a block in one statement at its end. The block is part of a transaction, and reads none."""
    if _event_batch.get() is not None:
        yield
        return
    events: list[DeploymentEvent] = []
    token = _event_batch.set(events)
    try:
        yield
    finally:
        _event_batch.reset(token)
    DeploymentEvent.objects.bulk_create(events)


def retract_start_events(instance: Allocation) -> None:
    """Correct the lines about the last start of an instance whose command turns out not to have run.

    A container's init starts even if the command does not exist, and only its exit tells. The lines are replaced and
    not deleted, because clients follow a timeline by counting its lines.
    """
    lines = DeploymentEvent.objects.filter(deployment=instance.deployment_id)
    start = lines.filter(allocation=instance, code=ServiceStarted.code).last()
    if start is None or not isinstance(started := start.statement, ServiceStarted):
        return
    starting = ServiceStarting(started.service, started.machine, started.is_remote, started.failures)
    lines.filter(pk=start.pk).update(**build_event_columns(starting))
    lines.filter(code=EverythingStarted.code, pk__gt=start.pk).update(**build_event_columns(Starting()))


def build_deployment_path(deployment_id: str) -> str:
    """Return the path of a deployment's page, for a notice. Workers do not load the routes."""
    return f"/deployments/{deployment_id}/"


def record_node_notice(instance: Allocation, notice: Statement, **data: Any) -> None:
    """Add a notice of an instance's node to the timeline, once. A remote orchestrator gets it by the report."""
    rows = Allocation.objects.filter(pk=instance.pk)
    recorded = load_node_notices(*rows.values_list("timeline_lines", "timeline_statements").get())
    if not has_node_notice(recorded, notice):
        lines, documents = dump_node_notices([*recorded, notice])
        rows.update(timeline_lines=lines, timeline_statements=documents)
        event = ServiceNotice(instance.name, notice)
        record_timeline_event(instance.deployment, EventKind.NOTICE, event, allocation=instance, **data)


def is_on_timeline(deployment: Deployment, statement: Statement, *, since: datetime | None = None) -> bool:
    """Return whether the timeline has an event with the same code and fields."""
    events = deployment.events.filter(code=statement.code)
    if since is not None:
        events = events.filter(at__gte=since)
    return any(event.statement == statement for event in events)


def list_timeline_notices(deployment_id: str) -> QuerySet[DeploymentEvent, Any]:
    """Return the data of the notices on a deployment's timeline, the oldest first."""
    rows = DeploymentEvent.objects.filter(deployment=deployment_id, kind=EventKind.NOTICE)
    return rows.order_by("pk").values_list("data", flat=True)


def load_last_start_time(deployment: Deployment) -> datetime:
    """Return when the deployment was submitted, or when somebody last started it again after its end."""
    rows = deployment.events.filter(kind=EventKind.START).order_by("-at", "-id").values_list("at", flat=True)
    return rows.first() or deployment.created_at


def broadcast_deployment_change(
    deployment: Deployment, nodes: Iterable[Any] = (), *, is_progress: bool = False
) -> None:
    """Update open pages about the deployment, and report to the orchestrator if it is a job.

    `is_progress`: only the text of a step has changed. Most steps end too soon to be worth a report.
    """
    groups = [f"deployment.{deployment.pk}", f"identity.{deployment.owner_id}"]
    if deployment.team_id is not None:
        groups.append(f"team.{deployment.team_id}")
    if deployment.with_people:
        groups += [f"identity.{pk}" for pk in deployment.sharings.values_list("identity_id", flat=True)]
    groups += [f"node.{pk}" for pk in {deployment.orchestrator_id, *nodes}]
    publish_live_update(*groups)
    if deployment.site and deployment.status != states.COMMITTING:  # the answer to the commit reports that
        enqueue_on_commit(
            REPORT_TASK, deployment.pk, queue=NETWORK_QUEUE, after_s=PROGRESS_REPORT_S if is_progress else 0.0
        )
