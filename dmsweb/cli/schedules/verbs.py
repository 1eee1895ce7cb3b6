"""`schedules`, and the submission of a new one."""

from collections.abc import Mapping

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.behavior_commands import call_and_print
from dmsweb.cli.common.output import EXIT_FAILED, Output, build_table
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.cli.costs.price import call_with_price_confirmation
from dmsweb.cli.run.timing_options import timing_options
from dmsweb.cli.schedules.lines import (
    SCHEDULES,
    build_schedules_table,
    format_next_run,
    format_schedule_time,
)
from dmsweb.cli.updates.differences import format_difference_lines, has_changes
from dmsweb.client import answers
from node.pages.rules.formats import format_time_span
from node.pages.rules.states import get_state_label

schedule = create_command_group(
    "schedules", help=f"List, run, pause, change or delete schedules. {DMS} run --schedule makes one."
)
schedule_argument = click.argument("name")


def submit_schedule(session: Session, payload: Mapping[str, object], *, yes: bool) -> None:
    """Create or replace a schedule whose files are uploaded, and say when it runs."""
    request = {name: value for name, value in payload.items() if name != "Queue"}  # every run waits for room
    response = call_with_price_confirmation(session, "/dms/node/deployment/schedule/set", request, yes=yes)
    entry, difference = response["Schedule"], response.get("Difference")
    for warning in response["Warnings"]:
        session.output.log(f"warning: {warning}")

    def render(out: Output) -> None:
        lines = list(format_difference_lines(difference)) if difference else []
        changed = bool(difference and has_changes(difference))
        done = "scheduled" if response["Created"] else "changed, from its next run on"
        state = f"{'would be' if request.get('DryRun') else 'is'} {done}"
        for line in lines if changed else ():
            out.print_line(line)
        out.print_line(f"{entry['Name']} {state if response['Created'] or changed else 'stays as it is'}")
        out.print_line(_describe_timing(entry))

    session.show(response, render)


def _describe_timing(entry: answers.ScheduleEntry) -> str:
    return f"{entry['Words']}\n" + (f"next: {format_next_run(entry)}" if entry["Next"] else "it is paused")


@cli_command(
    "list",
    help="List schedules and the hours of services, with their next time and last results.",
    group=schedule,
)
def listing(session: Session) -> None:
    """Invoke /dms/node/deployment/list/schedules."""
    response = session.whole(SCHEDULES, "Schedules")
    entries, empty = response["Schedules"], f"no schedules; {DMS} run --every 1h IMAGE -- CMD makes one"
    session.show(response, lambda out: out.print_table(build_schedules_table(entries), empty))


@cli_command("show", help="Show a schedule: its next times, and its runs with their results.", group=schedule)
@schedule_argument
@call_and_print("/dms/node/deployment/info/schedule", ID="name")
def show(out: Output, answer: answers.ScheduleEntry) -> None:
    out.print_line(f"{answer['Name']}: {answer['Words']}")
    if not answer["Service"]:
        out.print_line(
            f"if the last run still runs: {answer['IfRunning']}; if the site was down: {answer['IfMissed']}"
        )
    out.print_line(
        f"next: {', '.join(format_schedule_time(due_at, answer) for due_at in answer['Next'][:3]) or 'paused'}"
    )
    rows = [
        (
            format_schedule_time(run["DueAt"], answer),
            get_state_label(run["State"]),
            format_time_span(run["Seconds"]) if "Seconds" in run else "",
            run["EnsembleID"][:8],
            "; ".join(filter(None, (run["AskedBy"] and f"run by {run['AskedBy']}", run["Reason"]))),
        )
        for run in answer["Runs"]
    ]
    if rows:
        out.print_table(build_table(("DUE", "RESULT", "TOOK", "DEPLOYMENT", "NOTE"), rows))


@cli_command("run", help="Run a schedule now, also while it is paused.", group=schedule)
@schedule_argument
def run_now(session: Session, name: str) -> None:
    run = session.call("/dms/node/deployment/schedule/run", {"ID": name})
    if key := run["EnsembleID"]:
        session.show(run, f"{key}\n{DMS} logs -f {key[:8]} follows it")
        return
    session.show(run, f"{get_state_label(run['State']).lower()}: {run['Reason']}")
    if run["State"] == "refused":
        session.exit(EXIT_FAILED)


@cli_command(
    "pause", help="Pause a schedule, or the hours of a service. What runs keeps running.", group=schedule
)
@schedule_argument
@call_and_print("/dms/node/deployment/schedule/pause", ID="name")
def pause(answer: answers.ScheduleEntry) -> str:
    return f"{answer['Name']} is paused"


@cli_command("resume", help="Resume a paused schedule at its next due time.", group=schedule)
@schedule_argument
@call_and_print("/dms/node/deployment/schedule/resume", ID="name")
def resume(answer: answers.ScheduleEntry) -> str:
    return _describe_timing(answer)


@cli_command(
    "change",
    help="Change the times of a schedule. Options that you leave out keep their values.",
    group=schedule,
)
@schedule_argument
@timing_options
def change(session: Session, name: str, times: dict[str, str]) -> None:
    if not times:
        raise click.UsageError("say what changes, such as --every 2h or --time-zone Europe/Berlin")
    entry = session.call("/dms/node/deployment/schedule/change", {"ID": name} | times)
    session.show(entry, _describe_timing(entry))


@cli_command(
    "delete", help="Delete a schedule with its ended runs and their logs. Volumes stay.", group=schedule
)
@schedule_argument
@call_and_print("/dms/node/deployment/schedule/delete", ID="name")
def delete(answer: answers.ScheduleDeleteResponse) -> str:
    lines = [f"its run {key[:8]} goes on; {DMS} stop {key[:8]} ends it" for key in answer["Running"]]
    return "\n".join([f"{answer['Name']} is deleted", *lines])
