"""When something is worth a notice, and the words for it.

A notice leaves the site. Reasons and details may quote a log, a command or a secret's value, so the words here come
only from names, numbers and named causes.
"""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.quotas.rules import KINDS, AccountLimits, LimitKind, QuotaAmounts
from deployments.rules.failures import Cause, describe_cause

# The same trouble after this time without it is a new one.
INCIDENT_GAP: Final = timedelta(hours=1)
LOOP_MIN_CRASHES: Final = 3
LOOP_SPAN: Final = timedelta(minutes=1)
# With the default restarts an allocation stays down after one failure less, and then that is the only notice.
LOOP_CERTAIN_CRASHES: Final = NUMBERS.allocation_restarts_max + 2
TIME_LEFT: Final = 0.2
TIME_LEFT_MAX_S: Final = 86_400.0
QUOTA_NEAR_PERCENT: Final = 90
QUOTA_RESOLVED_PERCENT: Final = 80
NAMES_SHOWN_MAX: Final = 5


@dataclass(frozen=True, slots=True)
class AllocationFailure:
    """The failed end of an allocation. Another site may have named the cause, in any words."""

    allocation: str
    cause: str
    exit_code: int | None

    @property
    def why(self) -> str:
        """The cause in words."""
        if self.cause == Cause.EXIT_CODE and self.exit_code is not None:
            return f"exit code {self.exit_code}"
        return describe_cause(self.cause) if self.cause in set(Cause) else "unknown cause"


def describe_failures(failures: Sequence[AllocationFailure]) -> str:
    """Return a sentence for each of the first failures."""
    sentences = [_describe_failure(failure) for failure in failures[:NAMES_SHOWN_MAX]]
    more = len(failures) - len(sentences)
    return " ".join(sentences) + (f" So did {more} more." if more else "")


def _describe_failure(failure: AllocationFailure) -> str:
    verb = "" if failure.why.endswith("failed") else " failed"
    return f"{failure.allocation}{verb}: {failure.why}."


def describe_launch_failure(checks: AbstractSet[str], *, placed: bool) -> str:
    """Return why a deployment has failed before it ran, from the checks that its reasons name."""
    if not placed:
        return "It has got no place."
    return "It was not up at its deadline." if checks & {"deadline", "health"} else "It could not start."


def is_crash_loop(crashes: Sequence[datetime]) -> bool:
    """Say whether an allocation with these recent crashes keeps restarting."""
    if len(crashes) < LOOP_MIN_CRASHES:
        return False
    return len(crashes) >= LOOP_CERTAIN_CRASHES or max(crashes) - min(crashes) >= LOOP_SPAN


def find_time_left_if_low_s(started_at: datetime, limit_s: float, now: datetime) -> float | None:
    """Return the rest of a time limit in its last fifth, at most in its last day; None before and after."""
    left = limit_s - (now - started_at).total_seconds()
    return left if 0 < left <= min(limit_s * TIME_LEFT, TIME_LEFT_MAX_S) else None


@dataclass(frozen=True, slots=True)
class QuotaUsage:
    """The use of one limit of a quota."""

    kind: LimitKind
    used: int
    limit: int

    def reaches(self, percent: int) -> bool:
        """Say whether at least this part of the limit is used."""
        return self.used * 100 >= self.limit * percent


def list_quota_usage(limits: AccountLimits, used: QuotaAmounts) -> list[QuotaUsage]:
    """Return the use of each limit that allows something. The running time is a limit of single deployments."""
    counted = (kind for kind in KINDS if hasattr(used, kind.field) and getattr(limits, kind.field))
    return [QuotaUsage(kind, getattr(used, kind.field), getattr(limits, kind.field)) for kind in counted]
