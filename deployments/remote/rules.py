"""Rules for work on other sites: the states of parts, leases, offline periods, and the reports of providers.

An instance has a lease while it may move to another site: until it has started, and after that if its ensemble node has
`failure_recovery: redeploy`. A lease counts from the newest message that the site may have received. So a silent site
gets no further lease, and counts as lost once its last lease, and the time to stop, must be over.

Work without a lease may run only for a limited time while its site is offline. The provider names the limit in its bid,
and both sites store it at the commit.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple, TypedDict

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import PlainText, Statement
from deployments.jobs.rules.progress import ProgressBar, dump_progress_bar, load_progress_bar
from deployments.rules.events import TEXT_MAX
from deployments.rules.failures import UNCONFIRMED_CAUSES, Cause
from deployments.rules.node_notices import NoticeDocument, load_received_statement, parse_notice_documents
from deployments.rules.pins import PinsDocument, dump_pins, load_pins
from deployments.rules.progress import ProgressKind
from deployments.rules.reasons import ReasonLine, fill_reason_fields
from deployments.rules.states import (
    ALLOCATION_TERMINAL,
    UNWANTED,
    AllocationStatus,
    Desired,
    Interruption,
    PartState,
)
from deployments.scripts.pins import Pins
from deployments.statements.absences import OfflineBudgetUsed, OfflineLimitReached, WaitingForMachine
from node.pages.rules.local_time import is_today

# The member of a part's problem that says that its site has refused the wanted part for lack of a right.
FORBIDDEN: Final = "forbidden"

DESIRED_ORDER: Final = tuple(Desired)

DEFAULT_LEASE = timedelta(seconds=NUMBERS.job_lease_s)
LOST_TIMEOUT = timedelta(seconds=NUMBERS.part_lost_s)
LOST_TIMEOUT_WHILE_STARTING = 2 * LOST_TIMEOUT + timedelta(seconds=NUMBERS.part_ask_timeout_s)

MAX_LENGTHS: Final = {
    "reason": 40,
    "progress": 120,
    "execution_id": 80,
    "priv_addr": 64,
    "exposed": 200,
    "health": 9,
    "gap": 120,
    "must_leave": 160,
}
COUNT_MAX: Final = 2**31 - 1
# Attempts are counted on, also by other sites, so they stay far below what a column holds.
ATTEMPTS_MAX: Final = 2**30 - 1


def starts_new_work(state: PartState, desired: Desired) -> bool:
    """Say whether a wish asks something of a site that runs nothing. Its silence counts from then."""
    return desired in (Desired.HOLD, Desired.STANDBY, Desired.RUN) and state is not PartState.ALLOCATED


def derive_requested_part_state(state: PartState, desired: Desired) -> PartState:
    """Return the state of a part after a wish for some of its instances."""
    if not starts_new_work(state, desired) or state is PartState.ALLOCATING:
        return state
    if desired is Desired.STANDBY:
        return PartState.COMMITTED
    return PartState.WANTED if desired is Desired.HOLD else PartState.ALLOCATING


def derive_confirmed_part_state(state: PartState) -> PartState:
    """Return the state of a part whose site has reached its generation."""
    next_states = {PartState.WANTED: PartState.COMMITTED, PartState.ALLOCATING: PartState.ALLOCATED}
    return next_states.get(state, state)


def parse_refusal_reasons(problem: Mapping[str, object], site: str) -> tuple[ReasonLine, ...]:
    """Return why the site with this name did not keep its bid, from its problem document."""
    errors = problem.get("errors")
    if not isinstance(errors, list) or not errors:
        errors = [{"check": "commit", "message": problem.get("detail", "")}] if problem else []
    subject = {"subject": str(problem.get("nodes", ""))}
    texts = (
        {str(key): str(value) for key, value in error.items()} for error in errors if isinstance(error, dict)
    )
    return tuple(fill_reason_fields(subject | error | {"peer": site}) for error in texts)


def choose_desired_to_send(desired: Desired, status: str) -> Desired:
    """Return what the orchestrator asks for. What has ended as far as it knows must not run there."""
    return Desired.STOP if status in ALLOCATION_TERMINAL else desired


def merge_received_desired(stored: Desired, status: str, sent: Desired | None) -> Desired | None:
    """Return the provider's new wish for an instance; None if it keeps its wish. What is not `sent` is retired."""
    desired = sent or Desired.RETIRE
    moves_on = DESIRED_ORDER.index(desired) > DESIRED_ORDER.index(stored)
    return desired if moves_on and (sent is None or status not in ALLOCATION_TERMINAL) else None


def needs_another_attempt(stored: Desired, attempt: int, sent: Desired, desired_attempt: int) -> bool:
    """Say whether the provider owes another attempt of an instance. What it has retired stays so."""
    return sent is Desired.RUN and desired_attempt > attempt and stored is not Desired.RETIRE


def compute_lease_slack(bid_took: timedelta) -> timedelta:
    """Return by how much a part's lease is longer than usual, because its bid has shown that a site is slow."""
    longest = timedelta(seconds=NUMBERS.job_lease_busy_max_s)
    return max(timedelta(), min(NUMBERS.job_lease_bid_times * bid_took, longest) - DEFAULT_LEASE)


def compute_lost_timeout(*, starts: bool, slack: timedelta = timedelta()) -> timedelta:
    """Return after which silence a site counts as lost.

    While it `starts` something, requests give it a lease too, and it may have got one long after its last answer.
    """
    return LOST_TIMEOUT_WHILE_STARTING + 2 * slack if starts else LOST_TIMEOUT + slack


@dataclass(frozen=True, slots=True)
class LeasedInstance:
    """A live instance with a lease."""

    redeploys: bool  # it keeps its lease for ever, not only until it has started
    wanted: bool  # it stands by or runs; one that only holds room needs no lease yet


@dataclass(frozen=True, slots=True)
class PartLease:
    """The lease that the orchestrator's messages give to a part."""

    leased: Sequence[LeasedInstance]
    heard_at: datetime
    length_s: float
    slack: timedelta = timedelta()

    @property
    def seconds(self) -> float:
        """For how long the site may run leased instances without hearing from this one."""
        return self.length_s + self.slack.total_seconds()

    def is_given_up(self, now: datetime) -> bool:
        """Say whether the site gets no further lease until it is heard of: its instances will move."""
        return (
            any(instance.wanted for instance in self.leased)
            and self.heard_at < now - LOST_TIMEOUT - self.slack
        )

    def compute_poll_lease_s(self, now: datetime) -> float | None:
        """Return the lease that a request for the job's state gives; None if it gives none.

        What is redeployed counts as lost before such a lease would end, so only answers to reports renew its lease.
        """
        redeploys = any(instance.redeploys for instance in self.leased)
        return None if redeploys or self.is_given_up(now) else self.seconds

    def compute_next_poll_at(self, now: datetime) -> datetime:
        """Return when to ask the site for its job's state if it does not report: often enough to renew the lease."""
        starts = any(not instance.redeploys for instance in self.leased)
        return (
            now + (DEFAULT_LEASE / 3 if starts else timedelta(seconds=NUMBERS.part_poll_s)) + self.slack / 3
        )


def resolve_offline_limit_s(stored_s: float | None) -> float:
    """Return the limit that holds for a bid, a part or a job."""
    return stored_s or NUMBERS.job_orphaned_s


def merge_offline_limits(limits_s: Iterable[float | None]) -> float | None:
    """Return the limit of a job from those of its bids. It never gets shorter than one of them has promised."""
    return max(filter(None, limits_s), default=None)


def find_pause_reason(silent_s: float, limit_s: float | None, budget_s: float | None) -> Statement | None:
    """Return why a job may not continue after this silence of its site, or None."""
    limit_s = resolve_offline_limit_s(limit_s)
    if silent_s > limit_s:
        return OfflineLimitReached(limit_s)
    if budget_s is not None and silent_s > max(budget_s, NUMBERS.job_away_s):
        return OfflineBudgetUsed()
    return None


class Absence(NamedTuple):
    """Since when a machine does not answer, and whether it has announced that."""

    since: datetime
    is_announced: bool

    @property
    def word(self) -> str:
        """A machine is only called offline if it has said so. Either way, its work may well be running."""
        return "offline" if self.is_announced else "unreachable"


def explain_wait(machine: str, absence: Absence, now: datetime, *, may_run: bool = False) -> Statement:
    """Return what lists, pages and refusals say about work on a machine that does not answer."""
    return WaitingForMachine(
        machine, absence.since, absence.is_announced, not is_today(absence.since, now), may_run
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedState:
    """The facts of an instance, under the attribute names of `Allocation`."""

    status: str = ""
    reason: str = ""
    detail: str = ""
    had_oom_kill: bool | None = None
    progress: str = ""
    progress_kind: str | None = None
    health: str = ""
    health_detail: str = ""
    execution_id: str = ""
    priv_addr: str = ""
    exposed: str = ""
    warnings: str = ""
    timeline_lines: str = ""
    timeline_statements: list[NoticeDocument] | None = None
    image: str = ""
    leave_reason: str = ""
    attempt: int = 0
    health_failures: int = 0
    early_ends: int = 0
    exit_code: int | None = None
    prepared_at: datetime | None = None
    started_at: datetime | None = None
    ended_at: datetime | None = None
    health_checked_at: datetime | None = None
    up_at: datetime | None = None

    @property
    def ended(self) -> bool:
        """Whether it has ended."""
        return self.status in ALLOCATION_TERMINAL

    def to_columns(self) -> dict[str, object]:
        """Return the values by name."""
        return {name: getattr(self, name) for name in COLUMNS}


COLUMNS: Final = tuple(field.name for field in fields(ObservedState))
# The released names under which other sites send and expect these attributes.
WIRE_NAMES: Final = {
    "warnings": "notes",
    "timeline_lines": "notices",
    "timeline_statements": "notice_statements",
    "leave_reason": "must_leave",
}
TIMES: Final = tuple(name for name in COLUMNS if name.endswith("_at"))


class InstanceDocument(TypedDict, total=False):
    """A `RemoteInstanceReport` as JSON. A time that has not come is an empty text."""

    name: str
    node: str
    node_lost: bool
    status: str
    reason: str
    detail: str
    had_oom_kill: bool | None
    progress: str
    progress_kind: str | None
    health: str
    health_detail: str
    execution_id: str
    priv_addr: str
    exposed: str
    notes: str
    notices: str
    notice_statements: list[NoticeDocument]
    image: str
    must_leave: str
    attempt: int
    health_failures: int
    early_ends: int
    exit_code: int | None
    prepared_at: str
    started_at: str
    ended_at: str
    health_checked_at: str
    up_at: str
    round: int
    wanted: bool
    given_back: str
    stop_reason_code: str
    stop_reason_fields: dict[str, Any]
    paused: bool
    interruption: str
    ports: list[int]
    ports_closed: bool
    host: str
    in_way: list[str]
    gap: str
    progress_bar: ProgressBar
    pins: PinsDocument


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteInstanceReport:
    """An instance and its facts."""

    name: str
    node: str
    round: int
    observed: ObservedState
    node_lost: bool = False
    wanted: bool = False  # the provider has no wish to stop it
    given_back: str = ""  # why the provider has retired or paused it
    stop_reason: Statement | None = None  # why the provider has stopped it
    paused: bool = False  # it may start again in its container
    interruption: Interruption | None = None
    ports: tuple[int, ...] = ()
    ports_closed: bool = False  # they listen only on the provider's loopback address
    host: str = ""
    blocked_by: tuple[str, ...] = ()  # the allocations whose outdated instances have to end before it starts
    blocked_reason: str = ""
    progress_bar: ProgressBar | None = None
    pins: Pins | None = None

    @classmethod
    def parse(cls, body: Mapping[str, object]) -> RemoteInstanceReport:
        """Return the report of a JSON object. A member that makes no sense counts as empty."""

        def read_text(name: str) -> str:
            return str(body.get(name) or "").replace("\x00", "")[: MAX_LENGTHS.get(name, TEXT_MAX)]

        code, ports, blocked_by = body.get("exit_code"), body.get("ports"), body.get("in_way")
        had_oom_kill = body.get("had_oom_kill")
        observed = ObservedState(
            status=read_text("status") if read_text("status") in tuple(AllocationStatus) else "",
            reason=read_text("reason"),
            detail=read_text("detail"),
            had_oom_kill=had_oom_kill if isinstance(had_oom_kill, bool) else None,
            progress=read_text("progress"),
            progress_kind=next((kind for kind in ProgressKind if kind == body.get("progress_kind")), None),
            health=read_text("health"),
            health_detail=read_text("health_detail"),
            execution_id=read_text("execution_id"),
            priv_addr=read_text("priv_addr"),
            exposed=read_text("exposed"),
            warnings=read_text("notes"),
            timeline_lines=read_text("notices"),
            timeline_statements=parse_notice_documents(body.get("notice_statements")),
            image=read_text("image"),
            leave_reason=read_text("must_leave"),
            attempt=min(_parse_count(body.get("attempt")), ATTEMPTS_MAX),
            health_failures=_parse_count(body.get("health_failures")),
            early_ends=_parse_count(body.get("early_ends")),
            exit_code=int(code) if isinstance(code, int) and abs(code) <= COUNT_MAX else None,
            prepared_at=_parse_time(read_text("prepared_at")),
            started_at=_parse_time(read_text("started_at")),
            ended_at=_parse_time(read_text("ended_at")),
            health_checked_at=_parse_time(read_text("health_checked_at")),
            up_at=_parse_time(read_text("up_at")),
        )
        return cls(
            name=read_text("name"),
            node=read_text("node"),
            round=_parse_count(body.get("round")),
            observed=observed,
            node_lost=body.get("node_lost") is True,
            wanted=body.get("wanted") is True,
            given_back=read_text("given_back"),
            stop_reason=_parse_stop_reason(body),
            paused=body.get("paused") is True,
            interruption=next((kind for kind in Interruption if kind == body.get("interruption")), None),
            ports=tuple(map(_parse_count, ports)) if isinstance(ports, list) else (),
            ports_closed=body.get("ports_closed") is True,
            host=read_text("host")[:255],
            blocked_by=tuple(name for name in blocked_by if isinstance(name, str))
            if isinstance(blocked_by, list)
            else (),
            blocked_reason=read_text("gap"),
            progress_bar=load_progress_bar(body.get("progress_bar")),
            pins=load_pins(body.get("pins")),
        )

    def document(self) -> dict[str, object]:
        """Return the JSON object."""
        body = {
            "name": self.name,
            "node": self.node,
            "node_lost": self.node_lost,
            "round": self.round,
            "wanted": self.wanted,
            "given_back": self.given_back,
            "ports": list(self.ports),
            "host": self.host,
            "in_way": list(self.blocked_by),
            "gap": self.blocked_reason,
        } | {WIRE_NAMES.get(name, name): value for name, value in self.observed.to_columns().items()}
        body |= {name: at.isoformat() if (at := getattr(self.observed, name)) else "" for name in TIMES}
        if self.observed.timeline_statements is None:
            del body["notice_statements"]
        if self.stop_reason:
            body |= {
                "stop_reason_code": self.stop_reason.code,
                "stop_reason_fields": self.stop_reason.dump()["fields"],
            }
        if self.progress_bar:
            body["progress_bar"] = dump_progress_bar(self.progress_bar)
        if self.pins:
            body["pins"] = dump_pins(self.pins)
        if self.paused:
            body["paused"] = True
        if self.ports_closed:
            body["ports_closed"] = True
        if self.interruption:
            body["interruption"] = self.interruption.value
        return body


def _parse_stop_reason(body: Mapping[str, object]) -> Statement | None:
    """Return the reason of a stop if its code is known. Otherwise only the texts of the report count."""
    reason = load_received_statement(body.get("stop_reason_code"), body.get("stop_reason_fields"), "")
    return None if isinstance(reason, PlainText) else reason


def _parse_count(value: object) -> int:
    return min(max(0, int(value)), COUNT_MAX) if isinstance(value, int) else 0


def _parse_time(text: str) -> datetime | None:
    try:
        moment = datetime.fromisoformat(text) if text else None
        return moment.astimezone(UTC) if moment and moment.tzinfo else None
    except ValueError, OverflowError:
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredInstance:
    """An instance as its orchestrator has it before the report."""

    desired: Desired
    desired_attempt: int
    confirmed: bool  # its site knows its wish
    status: str
    attempt: int
    reason: str
    can_pause: bool = False  # it serves without a lease, and keeps its place through this interruption
    may_run_again: bool = True  # False for a task without retries left


@dataclass(frozen=True, slots=True)
class JobReport:
    """The facts of a report about the whole job."""

    reason: str
    lease_over: bool


def interpret_instance_report(
    stored: StoredInstance, report: RemoteInstanceReport, job: JobReport
) -> ObservedState | None:
    """Return the new facts of an instance; None if the report cannot change them.

    What the provider has stopped without being asked counts as failed, unless it can pause.
    """
    if not _is_report_applicable(stored, report.observed):
        return None
    observed = replace(report.observed, status=report.observed.status or stored.status)
    stopped = observed.status in (AllocationStatus.TERMINATED, AllocationStatus.STOPPED)
    given_back = report.given_back and observed.status == AllocationStatus.FAILED
    if stored.desired in UNWANTED or not (stopped or given_back):
        return observed
    given_reason = (report.given_back or job.reason).replace("\x00", "")[:4000]
    reason = given_reason or observed.detail or "stopped by its provider"
    if report.interruption is Interruption.SITE_OFFLINE and not stored.may_run_again:
        return replace(observed, status=AllocationStatus.FAILED, reason=Cause.SITE_OFFLINE, detail=reason)
    # A provider that gives a whole job back only stops its instances, and so keeps their containers.
    kept = report.paused or (job.lease_over and not report.given_back)
    if kept and stored.can_pause:
        return replace(observed, status=AllocationStatus.TERMINATED, reason=Cause.EVICTED, detail=reason)
    if report.interruption is Interruption.EVICTED:
        return replace(observed, status=AllocationStatus.FAILED, reason=Cause.EVICTED, detail=reason)
    if report.given_back or job.lease_over:
        return replace(observed, status=AllocationStatus.FAILED, reason=Cause.LEASE_OVER, detail=reason)
    return replace(observed, status=AllocationStatus.FAILED, reason=Cause.STOPPED_THERE, detail=given_reason)


def _is_report_applicable(stored: StoredInstance, observed: ObservedState) -> bool:
    """Say whether a report counts. An earlier end does not end an attempt that has just been asked for."""
    if stored.reason in UNCONFIRMED_CAUSES:
        return observed.ended
    unseen = not stored.confirmed and stored.desired_attempt > observed.attempt
    earlier = stored.status == AllocationStatus.PENDING and observed.attempt < stored.attempt
    return not observed.ended or not (unseen or earlier)
