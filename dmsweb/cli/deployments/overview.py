"""The list of deployments, which `ps`, `ls` and `get deployments` print."""

import click

from capabilities.rules.product import DMS
from deployments.rules.outcomes import Outcome
from deployments.rules.states import TERMINAL, UNFINISHED
from dmsweb.cli.arrays.queries import LIST, build_arrays_table
from dmsweb.cli.common.output import Output, build_table, format_age
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.schedules.lines import SCHEDULES, build_schedules_table
from dmsweb.client import answers
from dmsweb.client.instances import format_deployment_state, format_machine_name
from dmsweb.client.session import suppress_missing_or_forbidden
from node.machines.rules.quantities import format_byte_size

SIZE_COLUMNS = ("id", "name", "state", "owner", "machine", "cores", "memory", "public", "age", "note")
PORT_COLUMNS = ("id", "name", "state", "owner", "machine", "ports", "public", "age", "note")
NEWEST_LIMIT, MAX_LISTED = 50, 1000

quiet_option = click.option("--quiet", "-q", is_flag=True, help="Print only the ids.")


def build_deployment_cells(deployment: answers.Deployment) -> dict[str, str]:
    """Return a deployment's cell for each column."""
    needed = deployment.get("needed")
    notes = (
        deployment.get("differences"),
        f"place {deployment['queue_place']} in the queue" if deployment.get("queue_place") else "",
        deployment.get("job_of") and f"from {deployment['job_of']}",
        _format_short_progress(deployment),
        deployment["reason"],
    )
    return {
        "id": deployment["id"][:8],
        "name": deployment["name"],
        "state": format_deployment_state(deployment),
        "owner": deployment.get("owner_name", ""),
        "machine": ", ".join(map(format_machine_name, deployment.get("machines", ()))),
        "cores": f"{needed['cpu_cores']:g}" if needed else "",
        "memory": format_byte_size(needed["ram_bytes"]) if needed else "",
        "ports": ", ".join(f"{port['public']}->{port['private']}" for port in deployment.get("ports", ())),
        "public": ", ".join(sorted({publication["access"] for publication in deployment.get("public", ())})),
        "age": format_age(deployment["created_at"]),
        "note": "; ".join(filter(None, notes)),
    }


def _format_short_progress(deployment: answers.Deployment) -> str:
    progress = deployment.get("progress")
    if not progress or deployment["outcome"] == Outcome.COMPLETED:
        return ""
    amount = progress["words"] if progress["percent"] is None else f"{progress['percent']} %"
    return ": ".join(filter(None, (progress["description"], amount)))


def print_deployments(session: Session, columns: tuple[str, ...], *, ended: bool, quiet: bool) -> None:
    """Print the deployments that have not ended; with `ended`, the newest of all. `quiet` prints every id."""
    filters = {} if ended else {"status__in": ",".join(sorted(UNFINISHED))}
    sleeping = [] if ended else _fetch_sleeping_deployments(session)
    if quiet and not session.json:
        for deployment in (*session.pages("/deployments/", **filters), *sleeping):
            session.output.print_line(deployment["id"])
        return
    page = session.get("/deployments/", limit=NEWEST_LIMIT if ended else MAX_LISTED, **filters)
    page["items"] += sleeping
    page["total"] += len(sleeping)
    arrays = [] if session.json else _fetch_arrays(session, ended=ended)
    schedules = [] if session.json else _fetch_schedules(session)

    def render(out: Output) -> None:
        rows = [[cells[name] for name in columns] for cells in map(build_deployment_cells, page["items"])]
        if rows:
            out.print_listing(build_table(columns, rows))
        elif not (arrays or schedules):
            out.print_line(
                "no deployments" if ended else f"nothing runs; {DMS} ps --all lists what has ended"
            )
        if len(rows) < page["total"]:
            out.print_line(
                f"{len(rows)} of {page['total']}; {DMS} deployments get deployments --offset {len(rows)} goes on"
            )
        if arrays:
            if rows:
                out.print_line()
            out.print_listing(build_arrays_table(arrays))
        if schedules:
            if rows or arrays:
                out.print_line()
            out.print_listing(build_schedules_table(schedules))

    session.show(page, render)


def _fetch_sleeping_deployments(session: Session) -> list[answers.Deployment]:
    """Return the deployments that only look ended."""
    page = session.get(
        "/deployments/", limit=MAX_LISTED, status__in=",".join(sorted(TERMINAL)), asleep_at__isnull="false"
    )
    return page["items"]


def _fetch_arrays(session: Session, *, ended: bool) -> list[answers.ArrayView]:
    """Return the newest arrays. Some tokens may not list them."""
    with suppress_missing_or_forbidden():
        return session.call(LIST, {"Running": not ended, "Limit": NEWEST_LIMIT})["Arrays"]
    return []


def _fetch_schedules(session: Session) -> list[answers.ScheduleEntry]:
    """Return the schedules, whose runs are in no list. Some sites and tokens have none, as with arrays."""
    with suppress_missing_or_forbidden():
        return [
            schedule
            for schedule in session.call(SCHEDULES, {"Limit": NEWEST_LIMIT})["Schedules"]
            if not schedule["Service"]
        ]
    return []


@cli_command("ls", help="List the newest deployments, also those that have ended.")
@click.option(
    "--all",
    "-a",
    is_flag=True,
    expose_value=False,
    help="Has no effect; accepted for compatibility with Compose.",
)
@quiet_option
def ls(session: Session, quiet: bool) -> None:
    """Print the list."""
    print_deployments(session, SIZE_COLUMNS, ended=True, quiet=quiet)
