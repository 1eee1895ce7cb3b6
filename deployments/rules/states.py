"""The actual and desired states of deployments, allocations and parts. docs/development/engine.md has the diagrams."""

from collections.abc import Mapping
from enum import StrEnum
from types import MappingProxyType
from typing import Final

# The key in the metadata of a job's shell whose value is the id of the job.
SHELL_OF: Final = "shell_of"


class Status(StrEnum):
    """The status of a deployment, with the names of the original. `engine.rules.status` derives it."""

    PREPARING = "Preparing"  # the site asks for bids and chooses among them
    COMMITTING = "Committing"  # nodes commit resources and ports
    PROVISIONING = "Provisioning"  # allocations start, level by level; again when one ends before it is up
    RUNNING = "Running"  # all allocations have started, and none keeps ending
    UPDATING = "Updating"  # some allocations get another version or place, while the others go on
    SHUTTING_DOWN = "ShuttingDown"
    COMPLETED = "Completed"  # ended without a failure, until somebody starts it again
    FAILED = "Failed"  # ended with a failure, which the reason names


class AllocationStatus(StrEnum):
    """The status that the node of an allocation reports, with the names of the original."""

    PENDING = "pending"
    RUNNING = "running"
    STOPPED = "stopped"
    FAILED = "failed"
    COMPLETED = "completed"
    TERMINATED = "terminated"
    STANDBY = "standby"


class HealthState(StrEnum):
    """The state that the health check of an allocation has shown."""

    NONE = ""  # it has no check
    STARTING = "starting"
    HEALTHY = "healthy"
    UNHEALTHY = "unhealthy"


class Desired(StrEnum):
    """The desired state of an instance. That of a deployment is RUN or STOP."""

    HOLD = "hold"  # it has room, until all sites of its round have committed
    STANDBY = "standby"  # it is prepared, until what it replaces has ended
    RUN = "run"
    STOP = "stop"  # somebody may start it again
    RETIRE = "retire"  # it never runs again


class Interruption(StrEnum):
    """Why an instance was stopped, although it worked and its owner still wants it."""

    EVICTED = "evicted"  # the machine's owner has taken it back
    GROUP_EVICTED = "group_evicted"  # that has happened to another replica of its group
    SITE_OFFLINE = "site_offline"  # its own site was offline for too long


EVICTIONS = frozenset({Interruption.EVICTED, Interruption.GROUP_EVICTED})


class Resume(StrEnum):
    """How a job continues with its results. Each value includes what the ones before it can do."""

    FROM_CHECKPOINT = "from_checkpoint"  # a new instance gets them from the job's site
    ON_NODE = "on_node"  # its node also gives each attempt the results of the one before
    UNATTENDED = "unattended"  # after an eviction, its provider starts the next attempt by itself


RESTORED_BY_NODE = frozenset({Resume.ON_NODE, Resume.UNATTENDED})


class RunState(StrEnum):
    """The result of a due time of a schedule. Once it has started, its deployment tells more."""

    WAITING = "waiting"
    STARTED = "started"
    SKIPPED = "skipped"
    MISSED = "missed"
    REFUSED = "refused"


class PartState(StrEnum):
    """How far the job at another site is, as its orchestrator knows."""

    WANTED = "wanted"
    COMMITTED = "committed"
    ALLOCATING = "allocating"
    ALLOCATED = "allocated"
    REVERTING = "reverting"
    ENDED = "ended"


class UpdateState(StrEnum):
    """How far the change from one version to another is."""

    ROLLING = "rolling"
    PAUSED = "paused"  # its canaries are up, and it waits for `promote`
    HALTED = "halted"  # something has failed whose `failure_action` is pause
    UNDOING = "undoing"  # it goes back after a failure
    CANCELLING = "cancelling"  # it goes back because somebody wants that
    DONE = "done"
    UNDONE = "undone"
    CANCELLED = "cancelled"
    SUPERSEDED = "superseded"  # a newer one came before its end


class TransferState(StrEnum):
    """How far the copying of a volume is."""

    COPYING = "copying"
    CAUGHT_UP = "caught_up"  # little is left, and further passes keep it so
    FINISHING = "finishing"  # nothing writes to the source any more
    DONE = "done"
    FAILED = "failed"
    CANCELLED = "cancelled"


TRANSFER_OPEN = frozenset({TransferState.COPYING, TransferState.CAUGHT_UP, TransferState.FINISHING})
# The states in which an update goes back, each with the one in which it then ends.
ROLLBACK_STATES: Mapping[UpdateState, UpdateState] = MappingProxyType(
    {UpdateState.UNDOING: UpdateState.UNDONE, UpdateState.CANCELLING: UpdateState.CANCELLED}
)
UPDATE_ENDED = frozenset({UpdateState.DONE, UpdateState.SUPERSEDED, *ROLLBACK_STATES.values()})

PREPARING, COMMITTING, PROVISIONING, RUNNING, UPDATING, SHUTTING_DOWN, COMPLETED, FAILED = Status

TERMINAL = frozenset({COMPLETED, FAILED})
_AFTER_RESTART = frozenset({PREPARING, COMMITTING, PROVISIONING, RUNNING, UPDATING})
# The changes of status that programs may see. The simulation's random search holds the engine to them.
TRANSITIONS: Mapping[str, frozenset[str]] = MappingProxyType(
    {
        PREPARING: frozenset({COMMITTING, UPDATING, SHUTTING_DOWN, FAILED}),
        COMMITTING: frozenset({PROVISIONING, PREPARING, UPDATING, SHUTTING_DOWN, FAILED}),
        PROVISIONING: frozenset({RUNNING, UPDATING, PREPARING, SHUTTING_DOWN, COMPLETED, FAILED}),
        RUNNING: frozenset({PROVISIONING, UPDATING, SHUTTING_DOWN, COMPLETED, FAILED}),
        UPDATING: frozenset({RUNNING, SHUTTING_DOWN, FAILED}),
        SHUTTING_DOWN: frozenset({COMPLETED, FAILED}),
        COMPLETED: _AFTER_RESTART,
        FAILED: _AFTER_RESTART,
    }
)
UNFINISHED = frozenset(TRANSITIONS) - TERMINAL
# In these states an allocation may still lack a place.
PLACING = frozenset({PREPARING, COMMITTING, UPDATING})
# The states of a deployment that has run, and goes on.
LAUNCHED = frozenset({PROVISIONING, RUNNING, UPDATING})
# The states in which a deployment may have a reason.
WITH_REASON = frozenset(TRANSITIONS) - {COMPLETED}

_A = AllocationStatus
ALLOCATION_TRANSITIONS: Mapping[str, frozenset[str]] = MappingProxyType(
    {
        _A.PENDING: frozenset({_A.RUNNING, _A.FAILED, _A.TERMINATED, _A.COMPLETED}),
        _A.RUNNING: frozenset({_A.PENDING, _A.COMPLETED, _A.FAILED, _A.STOPPED, _A.TERMINATED}),
        _A.STANDBY: frozenset({_A.PENDING, _A.TERMINATED}),
        _A.STOPPED: frozenset({_A.PENDING, _A.TERMINATED}),
        _A.COMPLETED: frozenset({_A.PENDING}),
        _A.FAILED: frozenset({_A.PENDING}),
        _A.TERMINATED: frozenset({_A.PENDING}),
    }
)
ALLOCATION_TERMINAL: frozenset[str] = frozenset({_A.COMPLETED, _A.FAILED, _A.TERMINATED, _A.STOPPED})
WANTED = frozenset({Desired.HOLD, Desired.STANDBY, Desired.RUN})
UNWANTED = frozenset(Desired) - WANTED


def derive_write_off_status(desired: str) -> AllocationStatus:
    """Return the status of an instance whose end its node cannot report: it has failed if it was wanted."""
    return AllocationStatus.FAILED if desired in WANTED else AllocationStatus.TERMINATED


def build_enum_choices(kind: type[StrEnum]) -> list[tuple[str, str]]:
    """Return the values of an enum with their labels, for the column that stores it."""
    return [(member.value, member.name.replace("_", " ").title()) for member in kind]


class ArrayState(StrEnum):
    """The state of an array. It has completed when every task is done."""

    RUNNING = "running"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"


class TaskState(StrEnum):
    """The state of one index of an array."""

    WAITING = "waiting"  # for its turn in the array, or for the end of its pause
    QUEUED = "queued"  # it has a deployment, but no machine yet
    RUNNING = "running"  # until its log and its results are on this site
    DONE = "done"
    FAILED = "failed"
    CANCELLED = "cancelled"


TASK_IN_PROGRESS = (TaskState.QUEUED, TaskState.RUNNING)


def is_paused(desired: str, status: str, *, evicted: bool) -> bool:
    """Say whether an instance waits for its machine. A task that completes during its eviction is done."""
    return evicted and desired == Desired.STOP and status != AllocationStatus.COMPLETED


def awaits_resume(resume: str | None, interruption: str | None, *, paused: bool) -> bool:
    """Say whether a paused job's provider will start it again by itself."""
    return paused and resume == Resume.UNATTENDED and interruption == Interruption.EVICTED
