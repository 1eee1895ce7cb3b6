"""The list of deployments, which `ps`, `ls` and `get deployments` print."""

from __future__ import annotations

import click

from capabilities.rules.product import DMS
from deployments.rules.states import TERMINAL, UNFINISHED
from dmsweb.cli.array.reading import LIST, arrays_table
from dmsweb.cli.common import answers
from dmsweb.cli.common.lacking import unless_lacking
from dmsweb.cli.common.listing import age
from dmsweb.cli.common.output import Output, table
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.show import state_word, where
from dmsweb.cli.run.schedule_lines import SCHEDULES, schedules_table
from dmsweb.pages.wording.rules.terms import in_page_words
from node.machine.rules.quantities import format_byte_size

SIZES = ("id", "name", "state", "owner", "machine", "cores", "memory", "public", "age", "note")
PORTS = ("id", "name", "state", "owner", "machine", "ports", "public", "age", "note")
NEWEST, MOST = 50, 1000

only_ids = click.option("--quiet", "-q", is_flag=True, help="Print only the ids.")


def cells_of(item: answers.Deployment) -> dict[str, str]:
    """Return a deployment's cell for each column. Sites of earlier releases do not send all members."""
    needed = item.get("needed")
    notes = (
        f"place {item['queue_place']} in the queue" if item.get("queue_place") else "",
        item.get("job_of") and f"a job of {item['job_of']}",
        in_page_words(item["reason"]),
    )
    return {
        "id": item["id"][:8],
        "name": item["name"],
        "state": state_word(item),
        "owner": item.get("owner_name", ""),
        "machine": ", ".join(map(where, item.get("machines", ()))),
        "cores": f"{needed['cpu_cores']:g}" if needed else "",
        "memory": format_byte_size(needed["ram_bytes"]) if needed else "",
        "ports": ", ".join(f"{one['public']}->{one['private']}" for one in item.get("ports", ())),
        "public": ", ".join(sorted({one["access"] for one in item.get("public", ())})),
        "age": age(item["created_at"]),
        "note": "; ".join(filter(None, notes)),
    }


def print_deployments(session: Session, columns: tuple[str, ...], *, ended: bool, quiet: bool) -> None:
    """Print the deployments that have not ended; with `ended`, the newest of all. `quiet` prints every id."""
    asked = {} if ended else {"status__in": ",".join(sorted(UNFINISHED))}
    sleeping = [] if ended else _sleeping(session)
    if quiet and not session.json:
        for item in (*session.pages("/deployments/", **asked), *sleeping):
            session.output.line(item["id"])
        return
    page = session.get("/deployments/", limit=NEWEST if ended else MOST, **asked)
    page["items"] += sleeping
    page["total"] += len(sleeping)
    arrays = [] if session.json else _arrays(session, ended=ended)
    schedules = [] if session.json else _schedules(session)

    def people(out: Output) -> None:
        rows = [[cells[name] for name in columns] for cells in map(cells_of, page["items"])]
        if rows:
            out.listing(table(columns, rows))
        elif not (arrays or schedules):
            out.line("no deployments" if ended else f"nothing runs; {DMS} ps --all lists what has ended")
        if len(rows) < page["total"]:
            out.line(f"{len(rows)} of {page['total']}; {DMS} get deployments --offset {len(rows)} goes on")
        if arrays:
            if rows:
                out.line()
            out.listing(arrays_table(arrays))
        if schedules:
            if rows or arrays:
                out.line()
            out.listing(schedules_table(schedules))

    session.show(page, people)


def _sleeping(session: Session) -> list[answers.Deployment]:
    """Return the deployments that only look ended. A site of an earlier release ignores the filter."""
    page = session.get(
        "/deployments/", limit=MOST, status__in=",".join(sorted(TERMINAL)), asleep_at__isnull="false"
    )
    return [item for item in page["items"] if item.get("asleep_at")]


def _arrays(session: Session, *, ended: bool) -> list[answers.ArrayView]:
    """Return the newest arrays. Sites of earlier releases have none, and some tokens may not list them."""
    with unless_lacking():
        return session.call(LIST, {"Running": not ended, "Limit": NEWEST})["Arrays"]
    return []


def _schedules(session: Session) -> list[answers.ScheduleEntry]:
    """Return the schedules, whose runs are in no list. Some sites and tokens have none, as with arrays."""
    with unless_lacking():
        return [one for one in session.call(SCHEDULES, {"Limit": NEWEST})["Schedules"] if not one["Service"]]
    return []


@verb("ls", help="List the newest deployments, also those that have ended.")
@click.option("--all", "-a", is_flag=True, expose_value=False, help="Has no effect; Compose has it.")
@only_ids
def ls(session: Session, quiet: bool) -> None:
    """Print the list."""
    print_deployments(session, SIZES, ended=True, quiet=quiet)
