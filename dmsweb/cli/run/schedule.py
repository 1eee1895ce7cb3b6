"""`schedule`, and the options with which `run` and `deploy` make one."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import wraps
from typing import Any

import click

from capabilities.rules.product import DMS
from deployments.spec.ensemble.model import IfMissed, IfRunning
from dmsweb.cli.accounts.price import call_agreed
from dmsweb.cli.change.differences import difference_lines
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import EXIT_FAILED, Output, table
from dmsweb.cli.common.session import Session, verb, verbs
from dmsweb.cli.common.simple import says
from dmsweb.cli.run.schedule_lines import SCHEDULES, local_time, next_time, schedules_table
from node.pages.rules.formats import format_time_span
from node.pages.rules.states import get_state_label

schedule = verbs(
    "schedule", help=f"List, run, pause, change or delete schedules. {DMS} run --schedule makes one."
)
named = click.argument("name")


def timing_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of a schedule to a verb, which gets the given ones as `times`, the members of a request."""

    @wraps(command)
    def gathered(session: Session, **values: Any) -> Any:
        line, every = values.pop("cron"), values.pop("every")
        if line and every:
            raise click.UsageError("give either --schedule or --every")
        times = {
            "When": f"every {every}" if every else line,
            "TimeZone": values.pop("time_zone"),
            "IfRunning": values.pop("if_running"),
            "IfMissed": values.pop("if_missed"),
        }
        return command(session, times={name: one for name, one in times.items() if one}, **values)

    for option in (
        click.option(
            "--if-missed",
            type=click.Choice(list(map(str, IfMissed))),
            help="Which runs a schedule makes up for after the site was down; default: once.",
        ),
        click.option(
            "--if-running",
            type=click.Choice(list(map(str, IfRunning))),
            help="The fate of a run that is due while the last one runs; default: skip.",
        ),
        click.option(
            "--time-zone",
            metavar="ZONE",
            help="The time zone of --schedule, such as Europe/Berlin; default: UTC.",
        ),
        click.option("--every", metavar="SPAN", help="Run it at this interval, such as 10m or 1h."),
        click.option(
            "--schedule",
            "cron",
            metavar="CRON",
            help="Run it at the times of a cron line, such as '0 3 * * *'.",
        ),
    ):
        gathered = option(gathered)
    return gathered


def schedule_set(session: Session, payload: Mapping[str, object], *, yes: bool) -> None:
    """Create or replace a schedule whose files are uploaded, and say when it runs."""
    asked = {name: value for name, value in payload.items() if name != "Queue"}  # every run waits for room
    answer = call_agreed(session, "/dms/node/deployment/schedule/set", asked, yes=yes)
    found, difference = answer["Schedule"], answer.get("Difference")
    for warning in answer["Warnings"]:
        session.output.log(f"warning: {warning}")

    def people(out: Output) -> None:
        lines = list(difference_lines(difference)) if difference else []
        changed = any(not line.startswith("=") for line in lines)
        done = "scheduled" if answer["Created"] else "changed, from its next run on"
        state = f"{'would be' if asked.get('DryRun') else 'is'} {done}"
        for line in lines if changed else ():
            out.line(line)
        out.line(f"{found['Name']} {state if answer['Created'] or changed else 'stays as it is'}")
        out.line(_times(found))

    session.show(answer, people)


def _times(found: answers.ScheduleEntry) -> str:
    return f"{found['Words']}\n" + (f"next: {next_time(found)}" if found["Next"] else "it is paused")


@verb(
    "list",
    help="List schedules and the hours of services, with their next time and last results.",
    group=schedule,
)
def listing(session: Session) -> None:
    """Invoke /dms/node/deployment/list/schedules."""
    answer = session.whole(SCHEDULES, "Schedules")
    found, empty = answer["Schedules"], f"no schedules; {DMS} run --every 1h IMAGE -- CMD makes one"
    session.show(answer, lambda out: out.table(schedules_table(found), empty))


@verb("show", help="Show a schedule: its next times, and its runs with their results.", group=schedule)
@named
@says("/dms/node/deployment/info/schedule", ID="name")
def show(out: Output, answer: answers.ScheduleEntry) -> None:
    out.line(f"{answer['Name']}: {answer['Words']}")
    if not answer["Service"]:
        out.line(
            f"if the last run still runs: {answer['IfRunning']}; if the site was down: {answer['IfMissed']}"
        )
    out.line(f"next: {', '.join(local_time(one, answer) for one in answer['Next'][:3]) or 'paused'}")
    rows = [
        (
            local_time(run["DueAt"], answer),
            get_state_label(run["State"]),
            format_time_span(run["Seconds"]) if "Seconds" in run else "",
            run["EnsembleID"][:8],
            "; ".join(filter(None, (run["AskedBy"] and f"run by {run['AskedBy']}", run["Reason"]))),
        )
        for run in answer["Runs"]
    ]
    if rows:
        out.table(table(("DUE", "RESULT", "TOOK", "DEPLOYMENT", "NOTE"), rows))


@verb("run", help="Run a schedule now, also while it is paused.", group=schedule)
@named
def run_now(session: Session, name: str) -> None:
    run = session.call("/dms/node/deployment/schedule/run", {"ID": name})
    if key := run["EnsembleID"]:
        session.show(run, f"{key}\n{DMS} logs -f {key[:8]} follows it")
        return
    session.show(run, f"{get_state_label(run['State']).lower()}: {run['Reason']}")
    if run["State"] == "refused":
        session.exit(EXIT_FAILED)


@verb("pause", help="Pause a schedule, or the hours of a service. What runs keeps running.", group=schedule)
@named
@says("/dms/node/deployment/schedule/pause", ID="name")
def pause(answer: answers.ScheduleEntry) -> str:
    return f"{answer['Name']} is paused"


@verb("resume", help="Let a paused schedule go on with its next time.", group=schedule)
@named
@says("/dms/node/deployment/schedule/resume", ID="name")
def resume(answer: answers.ScheduleEntry) -> str:
    return _times(answer)


@verb("change", help="Change the times of a schedule. What you leave out stays.", group=schedule)
@named
@timing_options
def change(session: Session, name: str, times: dict[str, str]) -> None:
    if not times:
        raise click.UsageError("say what changes, such as --every 2h or --time-zone Europe/Berlin")
    found = session.call("/dms/node/deployment/schedule/change", {"ID": name} | times)
    session.show(found, _times(found))


@verb("delete", help="Delete a schedule with its ended runs and their logs. Volumes stay.", group=schedule)
@named
@says("/dms/node/deployment/schedule/delete", ID="name")
def delete(answer: answers.ScheduleDeleteResponse) -> str:
    lines = [f"its run {key[:8]} goes on; {DMS} stop {key[:8]} ends it" for key in answer["Running"]]
    return "\n".join([f"{answer['Name']} is deleted", *lines])
