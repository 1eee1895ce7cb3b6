"""The components of `DeploymentFacts`: machines, instances, parts on other sites, jobs and updates."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from uuid import UUID

from capabilities.rules.statements import PlainText, Statement
from deployments.allocations.rules.health import is_ready_for_dependents
from deployments.engine.rules.phases import ACTIVE, LIVE, NEW, RETIRED, Phase, derive_phase
from deployments.ensemble.model import HEALTHY, STARTED
from deployments.rules.progress import ProgressKind
from deployments.rules.reasons import ReasonLine
from deployments.rules.states import (
    ALLOCATION_TERMINAL,
    ROLLBACK_STATES,
    AllocationStatus,
    Desired,
    HealthState,
    Interruption,
    PartState,
    Resume,
    TransferState,
    UpdateState,
    awaits_resume,
    is_paused,
)
from deployments.rules.versions import DesiredAllocation
from deployments.statements.failures import EndCause, build_end_cause


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineFacts:
    """A node that has instances. Only a node of this site is ever lost, offline or reclaimed here; see `PartFacts`."""

    id: UUID
    name: str
    site: str = ""  # the DID of its site; empty for this one
    lost_at: datetime | None = None
    offline: bool = False  # its worker has stopped on request
    given_up: bool = False  # it is offline, and not expected back
    reclaimed: bool = False  # its drain deadline has passed, or it is closed to this guest
    reclaim_reason: Statement | None = field(default=None, compare=False)  # if its owner has taken it back
    offline_since: datetime | None = field(default=None, compare=False)  # also for a node of another site
    draining: bool = False
    moves_services: bool = False  # an operator has asked for that with `drain --move`, and given no deadline
    offboarded: bool = False  # only read if it has an evicted instance
    removed: bool = False  # it was given up explicitly, with `worker end`


@dataclass(frozen=True, slots=True, kw_only=True)
class Instance:
    """One allocation on one machine."""

    key: str
    name: str
    node: str  # its ensemble node
    machine: MachineFacts
    round: int  # the bidding round that placed it
    hash: str  # of its specification
    level: int = 0
    awaited_to_end: bool = False
    redeploy: bool = False  # its own version asks to place it again if its machine is lost
    fenced: bool = False  # a node of this site ends it when it is cut off
    current: bool = True  # the allocation's id refers to this instance
    spare: bool = False  # it belongs to a standby that has not been activated
    blocked_by: tuple[
        str, ...
    ] = ()  # the outdated instances of these allocations have to end before it starts
    blocked_reason: str = ""  # why they have to end first
    notice: str = ""  # why it has to leave its machine soon
    uncovered: bool = False  # the contract under which it was placed has ended
    bound_to_machine: bool = False  # it waits for its machine, which has the files of kept containers
    evicted: bool = False  # its last stop was an eviction
    pause_reason: Statement | None = field(default=None, compare=False)  # if it is paused
    interruption: Interruption | None = None
    resume: Resume | None = None  # how it continues with its results
    results_since: int = 0  # the results of earlier attempts are discarded
    has_checkpoint: bool = False
    checkpoint_due: bool = False  # a successor on another machine waits for its results
    checkpoint_problem: str = ""  # why they cannot become a checkpoint

    desired: Desired
    desired_attempt: int = 0  # greater than `attempt` if it should start again
    leased: bool = False  # its site ends it after losing contact with the orchestrator
    generation: int = 0  # of its part, when its desired state last changed

    status: AllocationStatus = AllocationStatus.PENDING
    attempt: int = 0
    begun: bool = False  # its node was asked for an attempt
    has_run: bool = False  # one of its attempts has started
    tries_elsewhere: bool = False  # its machine could not start it, and another one may
    start_refusal: Statement | None = None  # why its machine does not start this guest's instance again now
    prepared: bool = False
    up_at: datetime | None = None
    health: str = HealthState.NONE
    health_detail: str = ""
    early_ends: int = 0
    progress: str = ""
    progress_kind: ProgressKind = ProgressKind.WORKING
    cause: str = ""
    detail: str = ""
    exit_code: int | None = None
    give_back_reason: Statement | None = field(default=None, compare=False)  # if its provider has ended it

    phase: Phase = field(init=False)

    def __post_init__(self) -> None:
        phase = derive_phase(
            self.desired,
            ended=self.status in ALLOCATION_TERMINAL,
            current=self.current,
            restart_requested=self.desired_attempt > self.attempt,
        )
        object.__setattr__(self, "phase", phase)  # the dataclass is frozen

    def __str__(self) -> str:
        return f"{self.node}.{self.name}"

    @property
    def site(self) -> str:
        """The DID of the site that runs it; empty for this one."""
        return self.machine.site

    @property
    def end_reason(self) -> Statement | None:
        """The reason that its provider or its machine has given for its end."""
        return self.give_back_reason or (PlainText(self.detail) if self.detail else None)

    @property
    def end_cause(self) -> EndCause:
        """The cause of its last end, with the detail."""
        return build_end_cause(self.cause, self.detail, self.exit_code)

    @property
    def live(self) -> bool:
        """Whether it runs, or may do so at any moment."""
        return self.phase in LIVE

    @property
    def active(self) -> bool:
        """Whether it is wanted and has not ended permanently."""
        return self.phase in ACTIVE

    @property
    def new(self) -> bool:
        """Whether it has not been requested to run yet."""
        return self.phase in NEW

    @property
    def up(self) -> bool:
        """Whether it is known to work: it is healthy, has stayed running briefly, or has completed.

        An instance that completes while the service that it should replace still runs does not count.
        """
        running = self.status is AllocationStatus.RUNNING and self.up_at is not None and self.ready
        return running or (self.status is AllocationStatus.COMPLETED and self.phase is not Phase.ENDED_BESIDE)

    @property
    def retired(self) -> bool:
        """Whether it will never run again, once it has stopped."""
        return self.phase in RETIRED

    @property
    def paused(self) -> bool:
        """Whether it was evicted, and waits for its machine."""
        return is_paused(self.desired, self.status, evicted=self.evicted)

    @property
    def awaits_resume(self) -> bool:
        """Whether it is paused, and its provider will start it again without a request."""
        return awaits_resume(self.resume, self.interruption, paused=self.paused)

    @property
    def waits_when_evicted(self) -> bool:
        """Whether it keeps its place through an eviction."""
        return self.bound_to_machine or self.resume is Resume.UNATTENDED

    @property
    def can_pause(self) -> bool:
        """Whether an eviction pauses it instead of retiring it."""
        return self.waits_when_evicted and self.phase in (Phase.SERVING, Phase.RESUMING)

    @property
    def may_have_results(self) -> bool:
        """Whether an attempt on its machine may have left results with which it continues."""
        return self.resume is not None and self.attempt >= max(self.results_since, 1)

    @property
    def ready(self) -> bool:
        """Whether its dependents may start."""
        return is_ready_for_dependents(self.status, self.health, self.awaited_to_end)

    def meets_condition(self, condition: str | None) -> bool:
        """Return whether it meets a `depends_on` condition. Without a condition, it has to be ready."""
        if condition == STARTED:
            return self.status is not AllocationStatus.PENDING
        return is_ready_for_dependents(self.status, self.health, self.awaited_to_end and condition != HEALTHY)


@dataclass(frozen=True, slots=True, kw_only=True)
class PartFacts:
    """The orchestrator's view of another site that has, or had, instances of the deployment."""

    site: str
    name: str
    state: PartState = PartState.WANTED
    generation: int = 0
    observed_generation: int = 0
    plan_generation: int = 0  # up to this one, only the plan of the network has changed
    heard_at: datetime
    slack: timedelta = timedelta()  # how much longer than usual its leases last
    is_reachable: bool = False  # the last message to or from its site, about anything, has arrived
    lost_at: datetime | None = None
    left_at: datetime | None = None  # when the site announced its shutdown
    has_ended_agreement: bool = False  # the site has said so since its last report
    stop_asked_at: datetime | None = None
    tries: int = 0
    trouble: str = ""
    refusal: str = ""  # why the site refused to commit its last bid
    refusal_lines: tuple[ReasonLine, ...] = ()
    abandoned: Statement | None = None  # why there is no point in waiting for the site once it is lost


@dataclass(frozen=True, slots=True, kw_only=True)
class JobFacts:
    """The provider's view of the site that orchestrates the deployment."""

    confirmed_at: datetime
    lease_s: float = 0.0
    offline_limit_s: float | None = None
    budget_s: float | None = None
    downtime_s: float = 0.0  # of this site since `confirmed_at`; only read if it can matter
    committed_until: datetime | None = None
    parted: Statement | None = None  # why that site may no longer have work here


@dataclass(frozen=True, slots=True, kw_only=True)
class Predecessor:
    """An unfinished deployment that this one replaces."""

    id: str
    name: str
    stopping: bool = False

    def __str__(self) -> str:
        return f"{self.name} ({self.id[:8]})"


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveFacts:
    """The ensemble nodes that an update moves to other machines, and the progress of their volume transfers."""

    origins: Mapping[str, MachineFacts]
    by_notice: bool = False
    from_copy: bool = False  # it waits neither for an offline origin, nor for results that cannot come
    # A new instance was requested to run, so the newest data is no longer at the origin.
    ran_elsewhere: bool = False
    volumes: bool = False  # volumes have to be copied for the new instances
    copying: TransferState | None = TransferState.DONE  # None: a transfer has yet to be opened
    copied_at: datetime | None = None  # when a transfer last made progress
    trouble: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateFacts:
    """The update that is under way."""

    number: int  # of its version
    previous: int
    other: Mapping[str, DesiredAllocation]  # the previous version; during a rollback, the abandoned one
    state: UpdateState = UpdateState.ROLLING
    round: int  # the instances of later rounds are on trial
    canary: int = 0
    anywhere: bool = False
    patience_s: float
    changed_at: datetime
    reason: Statement | None = None
    move: MoveFacts | None = None

    @property
    def back(self) -> bool:
        """Whether it is rolling back."""
        return self.state in ROLLBACK_STATES
