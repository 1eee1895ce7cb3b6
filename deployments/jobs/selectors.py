"""Reads when a job ran, how far it is, and which resources it uses.

The periods come from the job's attempts on this site and from the meter of each provider, because a timeline lacks what
a lent machine did while this site was off.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from operator import attrgetter
from typing import Final, TypedDict
from uuid import UUID

from django.db.models import OuterRef, Q, Subquery
from django.db.models.fields.json import KT
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.statements import load_statement
from capabilities.services import authorize
from deployments.allocations.selectors import load_current_usage
from deployments.costs.rules.amounts import ChargeKind
from deployments.costs.rules.spans import OPEN, Span, SpanEnd, from_epoch_second, to_epoch_second
from deployments.costs.selectors import charges_visible_to, clip_span_to_now, sum_charges
from deployments.jobs.rules.periods import (
    MACHINE_OFF_CAUSES,
    NO_CONTACT_CAUSES,
    JobPeriods,
    Machine,
    Period,
    PeriodState,
    ReasonChange,
    TimelineEvent,
    build_periods,
    cut_out,
    end_absences,
    iter_ended_local_runs,
    iter_reason_changes,
)
from deployments.jobs.rules.progress import ProgressBar, describe_progress, load_progress_bar
from deployments.jobs.rules.use import JobUse, build_job_use
from deployments.models import Allocation, AllocationAttempt, Charge, Deployment, Part
from deployments.rules.events import EventKind
from deployments.rules.failures import Cause
from deployments.rules.states import Desired, PartState
from deployments.selectors import describe_access_denial
from deployments.versions.selectors import find_job_spec
from node.peers.selectors.names import SiteNames
from node.workers.downtime import Downtime, list_downtimes

_IRRELEVANT_KINDS: Final = (EventKind.BID, EventKind.COMMIT, EventKind.PROGRESS, EventKind.EXEC)
_SPAN_END_REASONS: Final[Mapping[str, PeriodState]] = {
    SpanEnd.EVICTED: PeriodState.EVICTED,
    SpanEnd.OFFLINE: PeriodState.MACHINE_OFF,
}

LOGS: Final = "/dms/node/deployment/logs"


@dataclass(slots=True)
class _Records:
    """The runs and the reasons to wait that one source knows."""

    runs: list[Period] = field(default_factory=list)
    changes: list[ReasonChange] = field(default_factory=list)


def load_job_periods(deployment: Deployment, now: datetime, *, trim: bool = True) -> JobPeriods:
    """Return the periods of a job, from its submission to its end or to now. Other deployments have none.

    Without `trim`, they go on to the deployment's `completed_at`, when this site learned of the end, and a run on a
    silent site goes on until that site counts as lost.
    """
    if find_job_spec(deployment) is None:
        return JobPeriods(())
    ended_at = _find_end_time(deployment) if trim else deployment.completed_at
    until = max(ended_at or now, deployment.created_at)
    events = _load_events(deployment)
    local, lent = _load_local_records(deployment, until), _load_lent_records(deployment, until, trim=trim)
    runs = [*_iter_pruned_runs(events, local.runs), *local.runs, *lent.runs]
    changes = [change for event in events for change in iter_reason_changes(event)]
    if deployment.reason_statement:  # a machine can go offline without a change of the status
        changes += iter_reason_changes(TimelineEvent(until, deployment.reason_statement))
    since = deployment.created_at
    if runs and deployment.events.count() >= NUMBERS.deployment_events_max:
        since = min(run.start for run in runs)  # earlier runs may be forgotten, and must not count as waiting
    return build_periods(runs, [*changes, *local.changes, *lent.changes], since, until)


def sum_run_times(keys: Collection[str], now: datetime) -> dict[str, float]:
    """Return for how many seconds each of many jobs has run, without a query for each."""
    runs = defaultdict[str, list[Period]](list)
    attempts = AllocationAttempt.objects.filter(allocation__deployment__in=keys).order_by("started_at")
    downtimes: dict[UUID, list[Downtime]] = {}
    for key, completed_at, node_id, start, end, cause in attempts.values_list(
        "allocation__deployment",
        "allocation__deployment__completed_at",
        "allocation__node",
        "started_at",
        "ended_at",
        "cause",
    ):
        if start:
            if node_id not in downtimes:  # this is the node's earliest attempt
                downtimes[node_id] = list_downtimes(node_id, start, now)
            run = Period(PeriodState.RUNNING, start, end or completed_at or now, None)
            runs[key] += cut_out(run, _list_standstills(run, cause, downtimes[node_id]))
    spans = Charge.objects.filter(subject__in=keys, given=False, kind=ChargeKind.WORK).order_by()
    for key, start_second, end_second, silent_since in spans.values_list(
        "subject", "start", "end", _select_silence_start()
    ):
        ended_at = (silent_since or now) if end_second == OPEN else from_epoch_second(end_second)
        runs[key].append(Period(PeriodState.RUNNING, from_epoch_second(start_second), ended_at, None))
    return {key: _measure_union(job_runs) for key, job_runs in runs.items()}


def _select_silence_start() -> Subquery:
    """Select for a span when its site was last heard of, if that site has stopped reporting on the job."""
    has_ended_agreement = Part.select_has_ended_agreement()
    parts = Part.objects.filter(deployment=OuterRef("subject"), site=OuterRef("site"))
    silent = parts.filter(~Q(left_at=None, lost_at=None) | Q(has_ended_agreement, state=PartState.ALLOCATED))
    return Subquery(silent.values("heard_at")[:1])


def _measure_union(runs: Iterable[Period]) -> float:
    """Return the seconds that any run covers. The tasks of one job may run at the same time."""
    seconds, covered_until = 0.0, None
    for run in sorted(runs, key=attrgetter("start")):
        start = max(run.start, covered_until or run.start)
        covered_until = max(start, run.end)
        seconds += (covered_until - start).total_seconds()
    return round(seconds, 3)


def _find_end_time(deployment: Deployment) -> datetime | None:
    """Return when a job has ended. Its deployment only ends when this site learns of that, which may be much later."""
    if deployment.completed_at is None:
        return None
    last = deployment.allocations.filter(desired=Desired.RUN).values_list("ended_at", flat=True).first()
    return min(last or deployment.completed_at, deployment.completed_at)


def _load_events(deployment: Deployment) -> list[TimelineEvent]:
    rows = deployment.events.exclude(kind__in=_IRRELEVANT_KINDS).order_by("at", "id")
    return [
        TimelineEvent(at, load_statement(code, fields, ""), cause, to if kind == EventKind.STATUS else None)
        for at, kind, code, fields, cause, to in rows.values_list(
            "at", "kind", "code", "fields", KT("data__cause"), KT("data__to")
        )
    ]


def _load_local_records(deployment: Deployment, until: datetime) -> _Records:
    attempts = AllocationAttempt.objects.filter(allocation__deployment=deployment)
    by_node: dict[tuple[UUID, str], list[tuple[Period, str]]] = defaultdict(list)
    for node_id, name, start, end, cause in attempts.values_list(
        "allocation__node", "allocation__node__name", "started_at", "ended_at", "cause"
    ):
        if start:
            by_node[node_id, name].append(
                (Period(PeriodState.RUNNING, start, end or until, Machine(name)), cause)
            )
    records = _Records()
    for (node_id, name), node_attempts in by_node.items():
        downtimes = list_downtimes(node_id, deployment.created_at, until)
        for run, cause in node_attempts:
            records.runs += cut_out(run, _list_standstills(run, cause, downtimes))
        runs_ended_by_machine = [run for run, cause in node_attempts if cause in MACHINE_OFF_CAUSES]
        for downtime in downtimes:
            # Only the end of a gap tells whether the machine was off, or just its worker.
            was_suspended = not downtime.was_restarted and downtime.end != until
            was_off = was_suspended or any(
                run.start < downtime.start <= run.end for run in runs_ended_by_machine
            )
            reason = PeriodState.MACHINE_OFF if was_off else PeriodState.NO_CONTACT
            records.changes.append(ReasonChange(downtime.start, reason, machines=(name,)))
            records.changes += end_absences(downtime.end, (name,))
    return records


def _list_standstills(
    run: Period, cause: str, downtimes: Sequence[Downtime]
) -> list[tuple[datetime, datetime]]:
    """Return when an attempt stood still. A container runs on while only the site's programs are stopped."""
    overlapping = [
        downtime for downtime in downtimes if downtime.end > run.start and downtime.start < run.end
    ]
    standstills = [(downtime.start, downtime.end) for downtime in overlapping if not downtime.was_restarted]
    if overlapping and cause in {*MACHINE_OFF_CAUSES, *NO_CONTACT_CAUSES, Cause.GONE}:
        standstills.append((overlapping[-1].start, run.end))
    return standstills


def _load_lent_records(deployment: Deployment, until: datetime, *, trim: bool) -> _Records:
    spans = Charge.objects.filter(subject=deployment.pk, given=False, kind=ChargeKind.WORK)
    records, site_names = _Records(), SiteNames()
    for site, name, start, end, end_reason, silent_since in spans.values_list(
        "site", "machine_name", "start", "end", "end_reason", _select_silence_start()
    ):
        # The meter ends a span at the last contact once its site counts as lost, and leaves it open until then.
        is_cut_off = trim and silent_since and not end_reason and end >= to_epoch_second(silent_since)
        known_end = max(start, to_epoch_second(silent_since)) if is_cut_off and end == OPEN else end
        # The meter counts whole seconds, and their rest is no wait.
        reaches_until = known_end == OPEN or (trim and known_end >= to_epoch_second(until))
        ended_at = until if reaches_until else from_epoch_second(known_end)
        machine = Machine(name, site_names.name(site))
        records.runs.append(Period(PeriodState.RUNNING, from_epoch_second(start), ended_at, machine))
        if end_reason:
            records.changes.append(ReasonChange(ended_at, _SPAN_END_REASONS[end_reason], machines=(name,)))
        elif is_cut_off:
            records.changes.append(ReasonChange(ended_at, PeriodState.NO_CONTACT, machines=(name,)))
    return records


def _iter_pruned_runs(events: Iterable[TimelineEvent], kept_runs: Sequence[Period]) -> Iterator[Period]:
    """Yield the runs whose attempts have been deleted as too old, but which the timeline still has."""
    first_kept = min((run.start for run in kept_runs), default=None)
    return (run for run in iter_ended_local_runs(events) if first_kept is None or run.end <= first_kept)


class Progress(TypedDict):
    """The newest progress bar of a job, drawn `at` this time. `words` has its figures for people."""

    at: str
    description: str
    done: float
    total: float | None
    percent: int | None
    unit: str
    rate_per_s: float | None
    elapsed_s: int
    remaining_s: int | None
    postfix: str
    words: str


@dataclass(frozen=True, slots=True)
class JobProgress:
    """The newest bar of a job. Its rate and its time left only hold while the job runs."""

    bar: ProgressBar
    is_running: bool

    @property
    def words(self) -> str:
        """The figures of the bar for people."""
        return describe_progress(self.bar, is_running=self.is_running)

    def to_document(self) -> Progress:
        """Return the JSON object of the REST API."""
        bar = self.bar
        return {
            "at": bar.at.isoformat(),
            "description": bar.description,
            "done": bar.done,
            "total": bar.total,
            "percent": bar.percent,
            "unit": bar.unit,
            "rate_per_s": bar.rate_per_s if self.is_running else None,
            "elapsed_s": bar.elapsed_s,
            "remaining_s": bar.remaining_s if self.is_running else None,
            "postfix": bar.postfix,
            "words": self.words,
        }


def load_job_progress(identity: Identity, deployments: Iterable[Deployment]) -> dict[str, JobProgress]:
    """Return the progress of those deployments that are jobs with a bar, by their id, with one query for all."""
    candidates = {deployment.pk: deployment for deployment in deployments if deployment.only_tasks}
    rows = Allocation.objects.filter(deployment__in=list(candidates), current=True).order_by()
    tasks = list(
        rows.values_list(
            "deployment_id",
            "progress_bar",
            "status",
            "ended_at",
            "node__lost_at",
            "deployment__waits_for_machine",
        )
    )
    task_counts = Counter(deployment_id for deployment_id, *_ in tasks)
    progress = {
        deployment_id: JobProgress(
            bar, is_running=status == Allocation.Status.RUNNING and not (lost_at or waits)
        )
        for deployment_id, document, status, ended_at, lost_at, waits in tasks
        if task_counts[deployment_id] == 1
        and (bar := load_progress_bar(document))
        and not bar.is_outdated(ended_at or timezone.now())
        and not describe_access_denial(identity, candidates[deployment_id], LOGS)
    }
    return progress if progress and authorize(identity, LOGS).allowed else {}


def load_job_use(allocation: Allocation, viewer: Identity, now: datetime) -> JobUse:
    """Return what an allocation uses now, and what its deployment has cost on all machines if the viewer sees that."""
    charges = charges_visible_to(viewer).filter(subject=allocation.deployment_id, given=False)
    cost = sum_charges(charges, clip_span_to_now(Span(0), now))
    return build_job_use(load_current_usage([allocation], now)[allocation.pk], cost.exact)
