"""Prints schedules. `ps` does that, too, so this module loads no reader of ensembles."""

from collections.abc import Sequence
from datetime import datetime
from typing import Final
lazy from zoneinfo import ZoneInfo

from dmsweb.cli.common.output import Table, build_table
from dmsweb.client import answers
from node.pages.rules.states import get_state_label

SCHEDULES: Final = "/dms/node/deployment/list/schedules"


def format_schedule_time(text: str, schedule: answers.ScheduleEntry) -> str:
    """Return a time by the clock of the schedule's zone."""
    return f"{datetime.fromisoformat(text).astimezone(ZoneInfo(schedule['TimeZone'])):%Y-%m-%d %H:%M:%S %Z}"


def format_next_run(schedule: answers.ScheduleEntry) -> str:
    """Return when a schedule is due next."""
    return format_schedule_time(schedule["Next"][0], schedule) if schedule["Next"] else "paused"


def _format_recent_results(schedule: answers.ScheduleEntry) -> str:
    return ", ".join(get_state_label(run["State"]) for run in schedule["Runs"][:3])


def build_schedules_table(schedules: Sequence[answers.ScheduleEntry]) -> Table:
    """Return a line for each schedule."""
    rows = [
        (
            schedule["Name"],
            schedule["Owner"],
            schedule["Words"],
            format_next_run(schedule),
            _format_recent_results(schedule),
        )
        for schedule in schedules
    ]
    return build_table(("SCHEDULE", "OWNER", "WHEN", "NEXT", "LAST, NEWEST FIRST"), rows)
