"""Makes notices of the timeline lines that are marked as news.

A line is written in the transaction of its cause, so no kill loses it, and the engine needs no further query. It waits
for some seconds: by then an owner who watches has seen it, and it is known whether a failure was the last word.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.paging import prefix_related_fields
from deployments.lifecycle.notice import rules
from deployments.lifecycle.notice.rules import CALM, Failure
from deployments.lifecycle.notice.watching import seen_since
from deployments.lifecycle.version.selectors import wanted_in
from deployments.models import Allocation, Deployment, DeploymentEvent
from deployments.rules.events import EventKind, News
from deployments.rules.outcomes import Outcome
from deployments.rules.states import AllocationStatus, Desired, UpdateState
from deployments.services.timeline import page_of
from node.notice.rules.causes import fingerprint_errors
from node.notice.rules.kinds import Kind
from node.notice.services import mark_cause_resolved, mark_causes_resolved_except, notify_person
from node.pages.rules.formats import format_time_span

AT_ONCE: Final = 500
MOVES: Final = (News.EVICTED, News.DISPLACED, News.GPU_FAILED)
# A line of these kinds with an actor shows that somebody has attended to the deployment.
ATTENDED: Final = (EventKind.START, EventKind.ALLOCATION, EventKind.UPDATE)


@dataclass(frozen=True, slots=True)
class Told:
    """A notice about a deployment. `what` follows its name in the title. Notices with the same key are one."""

    kind: Kind
    key: str
    what: str
    text: str = ""


def lines_due(now: datetime) -> list[int]:
    """Return the oldest lines that have waited long enough."""
    waited = now - timedelta(seconds=NUMBERS.notice_unseen_s)
    rows = DeploymentEvent.objects.filter(untold=True, at__lte=waited)
    return list(rows.order_by("pk").values_list("pk", flat=True)[:AT_ONCE])


def line_tell(key: int) -> None:
    """Tell the owner of a deployment about a line, unless they have seen it or it no longer matters."""
    rows = DeploymentEvent.objects.filter(pk=key)
    with transaction.atomic():
        if not rows.filter(untold=True).update(untold=None):
            return
        joined = rows.select_related("deployment__owner", "allocation")
        line = joined.defer(
            *prefix_related_fields("deployment", ("demand", "metadata")), "allocation__spec"
        ).get()
        deployment = line.deployment
        told = _of_run(line) if deployment.series else JUDGES[News(line.news or "")](line)
        if told is None or deployment.delete_wanted or seen_since(line.at, [deployment.pk]):
            return
        title, path = f"{deployment.name} {told.what}", page_of(deployment.pk)
        notify_person(deployment.owner, told.kind, key=told.key, title=title, text=told.text, path=path)


def _of_run(line: DeploymentEvent) -> Told | None:
    """Judge a line of a scheduled run. The runs that fail in a row for one cause are one notice."""
    run = line.deployment
    if line.news != News.END:
        return None
    if run.outcome == Outcome.COMPLETED:
        mark_causes_resolved_except(Kind.FAILED, keys=(), prefix=f"{run.series}:")
    if run.outcome != Outcome.FAILED:
        return None
    why = _why_failed(run)
    text = f"{why} Further runs that fail in this way send nothing until one has completed."
    return Told(Kind.FAILED, f"{run.series}:{fingerprint_errors(why)}", "has failed", text)


def _end(line: DeploymentEvent) -> Told | None:
    deployment = line.deployment
    if deployment.completed_at is None or (deployment.sleeping and not deployment.failure):
        return None
    asked = _asked_for_end(deployment)
    if asked is not None and asked.actor == deployment.owner.did:
        return None
    if deployment.outcome == Outcome.FAILED:
        return Told(Kind.FAILED, _unattended(line)[0], "has failed", _why_failed(deployment))
    key = f"{deployment.pk}:{deployment.completed_at.timestamp()}"
    if asked is not None:
        return Told(Kind.ENDED, key, "was stopped", f"Cause: {asked.text}.")
    ran_s = (deployment.completed_at - (deployment.running_at or deployment.created_at)).total_seconds()
    return Told(Kind.ENDED, key, "has completed", f"It ran for {format_time_span(ran_s)}.")


def _asked_for_end(deployment: Deployment) -> DeploymentEvent | None:
    """Return the line of the request that has ended a deployment: for all of it, or for its last allocation."""
    if deployment.stopping:
        since = _latest(deployment.events.filter(kind=EventKind.START))
        # Lines with a cause tell of a machine that could not be reached afterwards.
        lines = deployment.events.filter(kind=EventKind.SHUTDOWN, pk__gt=since).exclude(data__has_key="cause")
        return lines.order_by("pk").first()
    last = deployment.allocations.exclude(ended_at=None).order_by("ended_at").only("desired").last()
    if last is None or last.desired != Desired.STOP:
        return None
    return deployment.events.filter(kind=EventKind.ALLOCATION).exclude(actor="").order_by("pk").last()


def _why_failed(deployment: Deployment) -> str:
    if failed := list(deployment.allocations.filter(status=AllocationStatus.FAILED).defer("spec")):
        return rules.failures_said([_failure(one) for one in failed])
    if deployment.failure and (asked := _asked_for_end(deployment)):
        return f"Cause: {asked.text}."
    if deployment.running_at is None:
        checks = {one.get("check", "") for one in deployment.reasons}
        return rules.launch_said(checks, placed=deployment.instances.exists())
    return "Its page says why."


def _failure(row: Allocation) -> Failure:
    return Failure(row.name, row.reason, row.exit_code)


def _crash(line: DeploymentEvent) -> Told | None:
    """Judge a failed attempt of a deployment that goes on. An update, or the end, has a line of its own."""
    deployment, row = line.deployment, line.allocation
    key, attended = _unattended(line)
    if _after_calm(line, News.CRASH):
        mark_cause_resolved(Kind.RESTARTING, key=key)
        mark_cause_resolved(Kind.FAILED, key=key)
    if row is None or not deployment.launched or deployment.stopping:
        return None
    if row.status == AllocationStatus.FAILED and row.current and row.desired == Desired.RUN:
        if deployment.updates.filter(failed=row, state=UpdateState.HALTED).exists():
            return None
        text = f"{rules.failures_said([_failure(row)])} It stays down, and the rest goes on."
        return Told(Kind.FAILED, key, "has failed in part", text)
    earlier = _recent(line, News.CRASH).filter(pk__gt=attended, allocation__name=row.name)
    crashes = [line.at, *earlier.order_by("-pk").values_list("at", flat=True)[: rules.LOOP_SURE]]
    if not rules.is_loop(crashes):
        return None
    why = Failure(row.name, line.data.get("cause", ""), line.data.get("exit_code")).why
    took = format_time_span((line.at - min(crashes)).total_seconds())
    text = f"{row.name} has failed {len(crashes)} times in {took}, most recently: {why}."
    return Told(Kind.RESTARTING, key, "keeps restarting", text)


def _update(line: DeploymentEvent) -> Told | None:
    deployment, number = line.deployment, line.data["version"]
    updates = deployment.updates.filter(version__number=number, origins={}, created_at__lte=line.at)
    update = updates.select_related("previous", "failed").last()
    if update is None:
        return None
    text = f"Version {number} did not come up."
    if update.failed is not None and update.failed.status == AllocationStatus.FAILED:
        text = f"{text} {rules.failures_said([_failure(update.failed)])}"
    key = f"update:{update.pk}"
    if line.data["state"] == UpdateState.HALTED:
        return Told(Kind.FAILED, key, "has paused its update", f"{text} The update waits for you.")
    goes = "went" if update.state == UpdateState.UNDONE else "is going"
    return Told(Kind.WENT_BACK, key, f"{goes} back to version {update.previous.number}", text)


def _turn(line: DeploymentEvent) -> Told | None:
    deployment = line.deployment
    if deployment.queued_at is not None or deployment.completed_at is not None or deployment.stopping:
        return None
    text = "It runs now." if deployment.launched else "It has got a place, and starts now."
    return Told(Kind.LEFT_QUEUE, f"line:{line.pk}", "has left the queue", text)


def _waits_for_machine(deployment: Deployment) -> bool:
    """Say whether an eviction pauses all of a deployment. The end of a contract makes it move."""
    bound = all(wanted.bound_to_machine for wanted in wanted_in(deployment.version_id).values())
    return bound and not deployment.update_id and not deployment.allocations.exclude(contract=None).exists()


def _move(line: DeploymentEvent) -> Told | None:
    """Judge a step of a move that the owner did not ask for. All steps and tries are one notice."""
    deployment = line.deployment
    if _after_calm(line, *MOVES):
        mark_cause_resolved(Kind.MUST_MOVE, key=deployment.pk)
    if deployment.stopping or not deployment.launched:
        return None
    if line.news == News.GPU_FAILED:
        text = "Its GPU is faulty. It starts again as soon as another one is free."
        return Told(Kind.MUST_MOVE, deployment.pk, "needs another GPU", text)
    if _waits_for_machine(deployment) and line.news == News.EVICTED:
        text = "The owners of its machine take that back. It keeps its files, and continues there afterwards."
        if until := line.data.get("until"):
            text += f" Save what is in its memory until {datetime.fromisoformat(until):%Y-%m-%d %H:%M %Z}."
        return Told(Kind.MUST_MOVE, deployment.pk, "has to pause", text)
    if line.news == News.DISPLACED:
        text = "Its machine is lost, or no longer runs it. It starts again where there is room."
    elif until := line.data.get("until"):
        ends = f"{datetime.fromisoformat(until):%Y-%m-%d %H:%M %Z}"
        text = f"The owners of {line.data['node']} take it back at {ends}. Save your work until then."
    else:
        text = f"The owners of its machine take that back. {_describe_restart(deployment)}"
    return Told(Kind.MUST_MOVE, deployment.pk, "has to move", text)


def _describe_restart(deployment: Deployment) -> str:
    if any(wanted.resumes_from_results for wanted in wanted_in(deployment.version_id).values()):
        providers = deployment.parts.filter(offline_limit_s=None)
        if not providers.exists():  # those of releases before 0.5 report no eviction
            return (
                "It starts again where there is capacity, with its volumes and the results that it has left."
            )
    return "It starts again where there is capacity, and keeps only its volumes."


def _limit(line: DeploymentEvent) -> Told | None:
    row = line.allocation
    if row is None or row.status != AllocationStatus.RUNNING:
        return None
    if percent := line.data.get("disk_percent"):
        text = f"{row.name} has written {percent} % of the disk that it may use. At the limit it ends."
        return Told(Kind.NEARLY_USED, f"disk:{row.pk}", "has nearly filled its disk", text)
    left = format_time_span(line.data["idle_gpus"]["end_after_h"] * 3_600)
    text = f"{row.name} does not use its GPUs. It ends in {left} unless it computes by then."
    return Told(Kind.NEARLY_USED, f"line:{line.pk}", "is about to lose its GPUs", text)


def _unattended(line: DeploymentEvent) -> tuple[str, int]:
    """Return a key for the time since somebody last attended to the deployment, and the line of that."""
    asked = line.deployment.events.filter(kind__in=ATTENDED, pk__lt=line.pk).exclude(actor="")
    attended = _latest(asked)
    return f"{line.deployment_id}:{attended}", attended


def _latest(lines: QuerySet[DeploymentEvent]) -> int:
    return lines.order_by("pk").values_list("pk", flat=True).last() or 0


def _recent(line: DeploymentEvent, *news: News) -> QuerySet[DeploymentEvent]:
    return line.deployment.events.filter(news__in=news, pk__lt=line.pk, at__gt=line.at - CALM)


def _after_calm(line: DeploymentEvent, *news: News) -> bool:
    return not _recent(line, *news).exists()


JUDGES: Final[Mapping[News, Callable[[DeploymentEvent], Told | None]]] = {
    News.END: _end,
    News.CRASH: _crash,
    News.UPDATE: _update,
    News.TURN: _turn,
    News.EVICTED: _move,
    News.DISPLACED: _move,
    News.GPU_FAILED: _move,
    News.LIMIT: _limit,
}
