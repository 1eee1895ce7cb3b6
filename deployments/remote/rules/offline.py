"""How long a provider runs work without a lease while the site of that work is offline.

The provider names the limit in its bid, and both sites store it at the commit.
"""

from collections.abc import Iterable
from datetime import datetime
from typing import NamedTuple

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import Statement
from deployments.statements.absences import OfflineBudgetUsed, OfflineLimitReached, WaitingForMachine
from node.pages.rules.local_time import is_today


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
