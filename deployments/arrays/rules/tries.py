"""The verdict about the try of a task, and what follows for the task."""

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.backoff import compute_backoff_s
from deployments.rules import states
from deployments.rules.failures import MACHINE_CAUSES, PLACE_LOST, Cause
from deployments.rules.outcomes import Outcome
from deployments.rules.states import TaskState

NODES_FOR_ONE_QUEUED: Final = 4
UNPLACED: Final = (states.PREPARING, states.COMMITTING)
# These ends say nothing about the task, so they use up none of its retries.
PLACEMENT_CAUSES: Final = MACHINE_CAUSES | PLACE_LOST | {Cause.REFUSED, Cause.ENGINE_UNREACHABLE}


class TryVerdict(Enum):
    """The state or the end of a try."""

    QUEUED = auto()
    RUNNING = auto()
    DONE = auto()
    FAILED = auto()
    CANCELLED = auto()
    LOST = auto()
    UNPLACED = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskTry:
    """The deployment of a try.

    `causes`: why its allocations have failed. `awaited`: a log or results are still on another machine. `lost`: the
    name of a silent machine that runs a part of it, or that has what is awaited.
    """

    status: str
    outcome: str = ""
    placed: bool = False
    causes: frozenset[str] = frozenset()
    awaited: bool = False
    lost: str = ""

    @property
    def verdict(self) -> TryVerdict:
        """Its state or end. A try that has ended still runs until its log and results are here."""
        if self.status not in states.TERMINAL:
            if self.lost:
                return TryVerdict.LOST
            return TryVerdict.QUEUED if self.status in UNPLACED else TryVerdict.RUNNING
        if self.outcome not in (Outcome.COMPLETED, Outcome.FAILED):
            return TryVerdict.CANCELLED
        if self.outcome == Outcome.FAILED and not self.placed:
            return TryVerdict.UNPLACED
        if self.outcome == Outcome.FAILED and self.causes & PLACEMENT_CAUSES:
            return TryVerdict.LOST
        if self.awaited and not self.lost:
            return TryVerdict.RUNNING
        if self.outcome == Outcome.FAILED:
            return TryVerdict.FAILED
        return TryVerdict.LOST if self.awaited else TryVerdict.DONE


def derive_task_state(
    verdict: TryVerdict, *, failures: int, losses: int, retries: int, stopping: bool
) -> TaskState:
    """Return the state of a task. `failures` and `losses` count the try of this verdict, too."""
    match verdict:
        case TryVerdict.QUEUED | TryVerdict.RUNNING | TryVerdict.DONE | TryVerdict.CANCELLED:
            return TaskState[verdict.name]
        case TryVerdict.FAILED if failures > retries or stopping:
            return TaskState.FAILED
        case TryVerdict.LOST if losses > NUMBERS.array_losses_max:
            return TaskState.FAILED  # the task itself may be what brings machines down
        case _:
            return TaskState.CANCELLED if stopping else TaskState.WAITING


def compute_retry_pause_s(first_s: float, failures: int) -> float:
    """Return the pause after so many failures. It doubles up to a limit, unless the first one is longer."""
    return compute_backoff_s(failures - 1, first_s, max(first_s, NUMBERS.array_retry_pause_max_s))


def count_free_task_slots(*, at_once: int, unfinished: int, queued: int, nodes: int = 1) -> int:
    """Return how many further tasks may be submitted. Few wait in the queue, so that it stays short for everybody.

    A site of many `nodes` has places for more at a time.
    """
    ahead = max(NUMBERS.array_queued_max, nodes // NODES_FOR_ONE_QUEUED) - queued
    return max(0, min(ahead, at_once - unfinished) if at_once else ahead)
