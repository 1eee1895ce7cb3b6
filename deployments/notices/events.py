"""Makes notices of the timeline lines that are marked as news.

A line is written in the transaction of its cause, so no kill loses it, and the engine needs no further query. It waits
for some seconds: by then an owner who watches has seen it, and it is known whether a failure was the last word.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import Max, QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.paging import prefix_related_fields
from deployments.chains.visibility import reveal_predecessors
from deployments.models import Allocation, Deployment, DeploymentEvent
from deployments.notices import rules
from deployments.notices.last_seen import was_viewed_since
from deployments.notices.rules import INCIDENT_GAP, AllocationFailure
from deployments.rules.events import EventKind, News
from deployments.rules.outcomes import Outcome
from deployments.rules.states import AllocationStatus, Desired, Resume, UpdateState
from deployments.services.timeline import build_deployment_path
from deployments.statements.demand import GpusIdle
from deployments.statements.service_notices import ResultsNearlyTooLarge, ServiceNotice
from deployments.versions.selectors import load_version_allocations
from node.notices.rules import Kind, fingerprint_errors
from node.notices.services import mark_cause_resolved, mark_causes_resolved_except, notify_person
from node.pages.rules.formats import format_time_span
from node.pages.rules.states import FAILURES_SHOWN_APART, get_state_label

BATCH_SIZE: Final = 500
MOVES: Final = (News.EVICTED, News.DISPLACED, News.GPU_FAILED)
# A line of these kinds with an actor shows that somebody has attended to the deployment.
ATTENDED: Final = (EventKind.START, EventKind.ALLOCATION, EventKind.UPDATE)


@dataclass(frozen=True, slots=True)
class DeploymentNotice:
    """A notice about a deployment. `what` follows its name in the title. Notices with the same key are one."""

    kind: Kind
    key: str
    what: str
    text: str = ""


def list_events_to_notify(now: datetime) -> list[int]:
    """Return the oldest lines that have waited long enough."""
    waited = now - timedelta(seconds=NUMBERS.notice_unseen_s)
    rows = DeploymentEvent.objects.filter(untold=True, at__lte=waited)
    return list(rows.order_by("pk").values_list("pk", flat=True)[:BATCH_SIZE])


def notify_of_timeline_event(key: int) -> None:
    """Tell the owner of a deployment about a line, unless they have seen it or it no longer matters."""
    rows = DeploymentEvent.objects.filter(pk=key)
    with transaction.atomic():
        if not rows.filter(untold=True).update(untold=None):
            return
        joined = rows.select_related("deployment__owner", "allocation")
        event = joined.defer(
            *prefix_related_fields("deployment", ("demand", "metadata")), "allocation__spec"
        ).get()
        deployment = event.deployment
        notice = (
            _build_run_notice(event) if deployment.series else NOTICE_BUILDERS[News(event.news or "")](event)
        )
        if notice is None or deployment.delete_wanted or was_viewed_since(event.at, [deployment.pk]):
            return
        title, path = f"{deployment.name} {notice.what}", build_deployment_path(deployment.pk)
        notify_person(deployment.owner, notice.kind, key=notice.key, title=title, text=notice.text, path=path)


def _build_run_notice(event: DeploymentEvent) -> DeploymentNotice | None:
    """Judge a line of a scheduled run. The runs that fail in a row for one cause are one notice."""
    run = event.deployment
    if event.news != News.END:
        return None
    if run.outcome == Outcome.COMPLETED:
        mark_causes_resolved_except(Kind.FAILED, keys=(), prefix=f"{run.series}:")
    if run.outcome != Outcome.FAILED:
        return None
    reason = _describe_failure(run)
    text = f"{reason} Further runs that fail in this way send nothing until one has completed."
    return DeploymentNotice(Kind.FAILED, f"{run.series}:{fingerprint_errors(reason)}", "has failed", text)


def _build_end_notice(event: DeploymentEvent) -> DeploymentNotice | None:
    deployment = event.deployment
    if deployment.completed_at is None or (deployment.sleeping and not deployment.failure):
        return None
    stop_request = _find_stop_request(deployment)
    if stop_request is not None and stop_request.actor == deployment.owner.did:
        return None
    if deployment.outcome == Outcome.FAILED and deployment.reason_code in FAILURES_SHOWN_APART:
        # The reason may quote the other site, whose words do not belong in a notice.
        text = f"{get_state_label(deployment.shown)}. Its page says more."
        return DeploymentNotice(Kind.FAILED, _build_incident_key(event)[0], "was stopped", text)
    if deployment.outcome == Outcome.FAILED:
        return DeploymentNotice(
            Kind.FAILED, _build_incident_key(event)[0], "has failed", _describe_failure(deployment)
        )
    key = f"{deployment.pk}:{deployment.completed_at.timestamp()}"
    if stop_request is not None:
        return DeploymentNotice(Kind.ENDED, key, "was stopped", f"Cause: {stop_request.text}.")
    ended_at = deployment.allocations.aggregate(last=Max("ended_at"))["last"] or deployment.completed_at
    ran_s = max(0.0, (ended_at - (deployment.running_at or deployment.created_at)).total_seconds())
    return DeploymentNotice(Kind.ENDED, key, "has completed", f"It ran for {format_time_span(ran_s)}.")


def _find_stop_request(deployment: Deployment) -> DeploymentEvent | None:
    """Return the line of the request that has ended a deployment: for all of it, or for its last allocation."""
    if deployment.stopping:
        since = _get_latest_id(deployment.events.filter(kind=EventKind.START))
        # Lines with a cause tell of a machine that could not be reached afterwards.
        events = deployment.events.filter(kind=EventKind.SHUTDOWN, pk__gt=since).exclude(
            data__has_key="cause"
        )
        return events.order_by("pk").first()
    last = deployment.allocations.exclude(ended_at=None).order_by("ended_at").only("desired").last()
    if last is None or last.desired != Desired.STOP:
        return None
    return deployment.events.filter(kind=EventKind.ALLOCATION).exclude(actor="").order_by("pk").last()


def _describe_failure(deployment: Deployment) -> str:
    if failed := list(deployment.allocations.filter(status=AllocationStatus.FAILED).defer("spec")):
        return rules.describe_failures([_build_failure(instance) for instance in failed])
    if deployment.failure and (stop_request := _find_stop_request(deployment)):
        reveal_predecessors(deployment.owner, [stop_request])
        return f"Cause: {stop_request.text}."
    if deployment.running_at is None:
        checks = {reason.get("check", "") for reason in deployment.reasons}
        return rules.describe_launch_failure(checks, placed=deployment.instances.exists())
    return "Its page says why."


def _build_failure(row: Allocation) -> AllocationFailure:
    return AllocationFailure(row.name, row.reason, row.exit_code)


def _build_crash_notice(event: DeploymentEvent) -> DeploymentNotice | None:
    """Judge a failed attempt of a deployment that goes on. An update, or the end, has a line of its own."""
    deployment, row = event.deployment, event.allocation
    key, attended = _build_incident_key(event)
    if _is_new_incident(event, News.CRASH):
        mark_cause_resolved(Kind.RESTARTING, key=key)
        mark_cause_resolved(Kind.FAILED, key=key)
    if row is None or not deployment.launched or deployment.stopping:
        return None
    if row.status == AllocationStatus.FAILED and row.current and row.desired == Desired.RUN:
        if deployment.updates.filter(failed=row, state=UpdateState.HALTED).exists():
            return None
        text = f"{rules.describe_failures([_build_failure(row)])} It stays down, and the rest goes on."
        return DeploymentNotice(Kind.FAILED, key, "has failed in part", text)
    earlier = _select_recent_events(event, News.CRASH).filter(pk__gt=attended, allocation__name=row.name)
    crashes = [event.at, *earlier.order_by("-pk").values_list("at", flat=True)[: rules.LOOP_CERTAIN_CRASHES]]
    if not rules.is_crash_loop(crashes):
        return None
    reason = AllocationFailure(row.name, event.data.get("cause", ""), event.data.get("exit_code")).why
    took = format_time_span((event.at - min(crashes)).total_seconds())
    text = f"{row.name} has failed {len(crashes)} times in {took}, most recently: {reason}."
    return DeploymentNotice(Kind.RESTARTING, key, "keeps restarting", text)


def _build_update_notice(event: DeploymentEvent) -> DeploymentNotice | None:
    deployment, number = event.deployment, event.data["version"]
    updates = deployment.updates.filter(version__number=number, origins={}, created_at__lte=event.at)
    update = updates.select_related("previous", "failed").last()
    if update is None:
        return None
    text = f"Version {number} did not come up."
    if update.failed is not None and update.failed.status == AllocationStatus.FAILED:
        text = f"{text} {rules.describe_failures([_build_failure(update.failed)])}"
    key = f"update:{update.pk}"
    if event.data["state"] == UpdateState.HALTED:
        return DeploymentNotice(
            Kind.FAILED, key, "has paused its update", f"{text} The update waits for you."
        )
    goes = "went" if update.state == UpdateState.UNDONE else "is going"
    return DeploymentNotice(Kind.WENT_BACK, key, f"{goes} back to version {update.previous.number}", text)


def _build_dequeue_notice(event: DeploymentEvent) -> DeploymentNotice | None:
    deployment = event.deployment
    if deployment.queued_at is not None or deployment.completed_at is not None or deployment.stopping:
        return None
    text = "It runs now." if deployment.launched else "It has got a place, and starts now."
    return DeploymentNotice(Kind.LEFT_QUEUE, f"line:{event.pk}", "has left the queue", text)


def _waits_for_machine(deployment: Deployment) -> bool:
    """Say whether an eviction pauses all of a deployment. The end of a contract makes it move."""
    bound = all(
        wanted.bound_to_machine for wanted in load_version_allocations(deployment.version_id).values()
    )
    return bound and not deployment.update_id and not deployment.allocations.exclude(contract=None).exists()


def _build_move_notice(event: DeploymentEvent) -> DeploymentNotice | None:
    """Judge a step of a move that the owner did not ask for. All steps and tries are one notice."""
    deployment = event.deployment
    if _is_new_incident(event, *MOVES):
        mark_cause_resolved(Kind.MUST_MOVE, key=deployment.pk)
    if deployment.stopping or not deployment.launched:
        return None
    if event.news == News.GPU_FAILED:
        text = "Its GPU is faulty. It starts again as soon as another one is free."
        return DeploymentNotice(Kind.MUST_MOVE, deployment.pk, "needs another GPU", text)
    if _waits_for_machine(deployment) and event.news == News.EVICTED:
        text = "The owners of its machine take that back. It keeps its files, and continues there afterwards."
        if until := event.data.get("until"):
            text += f" Save what is in its memory until {datetime.fromisoformat(until):%Y-%m-%d %H:%M %Z}."
        return DeploymentNotice(Kind.MUST_MOVE, deployment.pk, "has to pause", text)
    if event.news == News.DISPLACED:
        text = "Its machine is lost, or no longer runs it. It starts again where there is capacity."
    elif until := event.data.get("until"):
        ends = f"{datetime.fromisoformat(until):%Y-%m-%d %H:%M %Z}"
        text = f"The owners of {event.data['node']} take it back at {ends}. Save your work until then."
    else:
        text = f"The owners of its machine take that back. {_describe_restart(deployment)}"
    return DeploymentNotice(Kind.MUST_MOVE, deployment.pk, "has to move", text)


def _describe_restart(deployment: Deployment) -> str:
    if deployment.allocations.filter(resume=Resume.UNATTENDED).exists():
        return "It continues with its results, there afterwards or on another machine that has capacity."
    if any(
        wanted.resumes_from_results for wanted in load_version_allocations(deployment.version_id).values()
    ):
        return "It starts again where there is capacity, with its volumes and the results that it has left."
    return "It starts again where there is capacity, and keeps only its volumes."


def _build_limit_notice(event: DeploymentEvent) -> DeploymentNotice | None:
    row = event.allocation
    if row is None or row.status != AllocationStatus.RUNNING:
        return None
    if percent := event.data.get("disk_percent"):
        text = f"{row.name} has written {percent} % of the disk that it may use. At the limit it ends."
        return DeploymentNotice(Kind.NEARLY_USED, f"disk:{row.pk}", "has nearly filled its disk", text)
    statement = event.statement
    if isinstance(statement, ServiceNotice) and isinstance(statement.notice, ResultsNearlyTooLarge):
        percent = statement.notice.percent
        text = f"The results of {row.name} have {percent} % of the size that its machine keeps. The rest would be lost."
        return DeploymentNotice(Kind.NEARLY_USED, f"results:{row.pk}", "has very large results", text)
    if isinstance(statement, GpusIdle) and not statement.ends_in_s:
        idle = format_time_span(statement.idle_s)
        text = f"Its GPU on {statement.machine} has been idle for {idle}. The job may be stuck, or use only the CPU."
        # One notice covers all pauses and machines, until somebody starts or changes the job.
        key = f"idle_gpus:{_build_incident_key(event)[0]}"
        return DeploymentNotice(Kind.NEARLY_USED, key, "does not use its GPU", text)
    left = format_time_span(event.data["idle_gpus"]["end_after_h"] * 3_600)
    text = f"{row.name} does not use its GPUs. It ends in {left} unless it computes by then."
    return DeploymentNotice(Kind.NEARLY_USED, f"line:{event.pk}", "is about to lose its GPUs", text)


def _build_incident_key(event: DeploymentEvent) -> tuple[str, int]:
    """Return a key for the time since somebody last attended to the deployment, and the line of that."""
    user_events = event.deployment.events.filter(kind__in=ATTENDED, pk__lt=event.pk).exclude(actor="")
    attended = _get_latest_id(user_events)
    return f"{event.deployment_id}:{attended}", attended


def _get_latest_id(events: QuerySet[DeploymentEvent]) -> int:
    return events.order_by("pk").values_list("pk", flat=True).last() or 0


def _select_recent_events(event: DeploymentEvent, *news: News) -> QuerySet[DeploymentEvent]:
    return event.deployment.events.filter(news__in=news, pk__lt=event.pk, at__gt=event.at - INCIDENT_GAP)


def _is_new_incident(event: DeploymentEvent, *news: News) -> bool:
    return not _select_recent_events(event, *news).exists()


NOTICE_BUILDERS: Final[Mapping[News, Callable[[DeploymentEvent], DeploymentNotice | None]]] = {
    News.END: _build_end_notice,
    News.CRASH: _build_crash_notice,
    News.UPDATE: _build_update_notice,
    News.TURN: _build_dequeue_notice,
    News.EVICTED: _build_move_notice,
    News.DISPLACED: _build_move_notice,
    News.GPU_FAILED: _build_move_notice,
    News.LIMIT: _build_limit_notice,
}
