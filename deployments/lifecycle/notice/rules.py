"""When something is worth a notice, and the words for it.

A notice leaves the site. Reasons and details may quote a log, a command or a secret's value, so the words here come
only from names, numbers and named causes.
"""

from __future__ import annotations

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.placement.quota.rules import KINDS, Amounts, Kind, Limits
from deployments.rules.failures import Cause, explain

# The same trouble after this time without it is a new one.
CALM: Final = timedelta(hours=1)
LOOP_LEAST: Final = 3
LOOP_SPAN: Final = timedelta(minutes=1)
# With the default restarts an allocation stays down after one failure less, and then that is the only notice.
LOOP_SURE: Final = NUMBERS.allocation_restarts_max + 2
TIME_LEFT: Final = 0.2
TIME_LEFT_MOST_S: Final = 86_400.0
QUOTA_NEAR_PERCENT: Final = 90
QUOTA_MENDED_PERCENT: Final = 80
NAMED_MOST: Final = 5


@dataclass(frozen=True, slots=True)
class Failure:
    """The failed end of an allocation. Another site may have named the cause, in any words."""

    allocation: str
    cause: str
    exit_code: int | None

    @property
    def why(self) -> str:
        """The cause in words."""
        if self.cause == Cause.EXIT_CODE and self.exit_code is not None:
            return f"exit code {self.exit_code}"
        return explain(self.cause) if self.cause in set(Cause) else "unknown cause"


def failures_said(failures: Sequence[Failure]) -> str:
    """Return a sentence for each of the first failures."""
    said = [f"{one.allocation} failed: {one.why}." for one in failures[:NAMED_MOST]]
    more = len(failures) - len(said)
    return " ".join(said) + (f" So did {more} more." if more else "")


def launch_said(checks: AbstractSet[str], *, placed: bool) -> str:
    """Return why a deployment has failed before it ran, from the checks that its reasons name."""
    if not placed:
        return "It has got no place."
    return "It was not up at its deadline." if checks & {"deadline", "health"} else "It could not start."


def is_loop(crashes: Sequence[datetime]) -> bool:
    """Say whether an allocation with these recent crashes keeps restarting."""
    if len(crashes) < LOOP_LEAST:
        return False
    return len(crashes) >= LOOP_SURE or max(crashes) - min(crashes) >= LOOP_SPAN


def time_left_s(began: datetime, limit_s: float, now: datetime) -> float | None:
    """Return the rest of a time limit in its last fifth, at most in its last day; None before and after."""
    left = limit_s - (now - began).total_seconds()
    return left if 0 < left <= min(limit_s * TIME_LEFT, TIME_LEFT_MOST_S) else None


@dataclass(frozen=True, slots=True)
class Share:
    """The use of one limit of a quota."""

    kind: Kind
    used: int
    limit: int

    def reaches(self, percent: int) -> bool:
        """Say whether at least this part of the limit is used."""
        return self.used * 100 >= self.limit * percent


def shares(limits: Limits, used: Amounts) -> list[Share]:
    """Return the use of each limit that allows something. The running time is a limit of single deployments."""
    counted = (kind for kind in KINDS if hasattr(used, kind.field) and getattr(limits, kind.field))
    return [Share(kind, getattr(used, kind.field), getattr(limits, kind.field)) for kind in counted]
