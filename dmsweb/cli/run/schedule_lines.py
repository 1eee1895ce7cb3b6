"""Prints schedules. `ps` does that, too, so this module loads no reader of ensembles."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Final

from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Table, table
from node.pages.rules.states import get_state_label

SCHEDULES: Final = "/dms/node/deployment/list/schedules"


def local_time(text: str, found: answers.ScheduleEntry) -> str:
    """Return a time by the clock of the schedule's zone."""
    from zoneinfo import ZoneInfo  # most lists have no schedule, and start sooner without it

    return f"{datetime.fromisoformat(text).astimezone(ZoneInfo(found['TimeZone'])):%Y-%m-%d %H:%M:%S %Z}"


def next_time(found: answers.ScheduleEntry) -> str:
    """Return when a schedule is due next."""
    return local_time(found["Next"][0], found) if found["Next"] else "paused"


def _results(found: answers.ScheduleEntry) -> str:
    return ", ".join(get_state_label(run["State"]) for run in found["Runs"][:3])


def schedules_table(found: Sequence[answers.ScheduleEntry]) -> Table:
    """Return a line for each schedule."""
    rows = [(one["Name"], one["Owner"], one["Words"], next_time(one), _results(one)) for one in found]
    return table(("SCHEDULE", "OWNER", "WHEN", "NEXT", "LAST, NEWEST FIRST"), rows)
