"""The list of deployments, which `ps`, `ls` and `get deployments` print."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import click

from capabilities.rules.product import DMS
from deployments.rules.outcomes import Outcome
from deployments.rules.states import TERMINAL, UNFINISHED
from dmsweb.cli.arrays.queries import LIST, build_arrays_table
from dmsweb.cli.common.output import Output, Table, build_table, format_age
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.schedules.lines import SCHEDULES, build_schedules_table
from dmsweb.client import answers
from dmsweb.client.instances import format_deployment_state, format_machine_name
from dmsweb.client.session import SiteSession, add_site_field, get_site_field, suppress_missing_or_forbidden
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


class _Overview(NamedTuple):
    """The lists of one site."""

    page: answers.PaginatedDeploymentList
    arrays: list[answers.ArrayView]
    schedules: list[answers.ScheduleEntry]


def print_deployments(session: Session, columns: tuple[str, ...], *, ended: bool, quiet: bool) -> None:
    """Print the deployments that have not ended; with `ended`, the newest of all. `quiet` prints every id."""
    filters = {} if ended else {"status__in": ",".join(sorted(UNFINISHED))}

    def fetch_ids(site: SiteSession) -> list[str]:
        sleeping = [] if ended else _fetch_sleeping_deployments(site)
        return [deployment["id"] for deployment in (*site.pages("/deployments/", **filters), *sleeping)]

    def fetch_overview(site: SiteSession) -> _Overview:
        sleeping = [] if ended else _fetch_sleeping_deployments(site)
        page = site.get("/deployments/", limit=NEWEST_LIMIT if ended else MAX_LISTED, **filters)
        page["items"] += sleeping
        page["total"] += len(sleeping)
        if session.json:
            return _Overview(page, [], [])
        return _Overview(page, _fetch_arrays(site, ended=ended), _fetch_schedules(site))

    if quiet and not session.json:
        for ids in session.collect_from_sites(fetch_ids).values():
            for deployment_id in ids:
                session.output.print_line(deployment_id)
        return
    page, arrays, schedules = _merge_overviews(session.collect_from_sites(fetch_overview))

    def render(out: Output) -> None:
        rows = [[cells[name] for name in columns] for cells in map(build_deployment_cells, page["items"])]
        if rows:
            out.print_listing(_add_site_column(build_table(columns, rows), page["items"]))
        elif not (arrays or schedules):
            out.print_line(
                "no deployments" if ended else f"nothing runs; {DMS} ps --all lists what has ended"
            )
        if len(rows) < page["total"]:
            option = "--url SITE --offset N" if session.has_several_sites else f"--offset {len(rows)}"
            out.print_line(
                f"{len(rows)} of {page['total']}; {DMS} deployments get deployments {option} goes on"
            )
        if arrays:
            if rows:
                out.print_line()
            out.print_listing(_add_site_column(build_arrays_table(arrays), arrays))
        if schedules:
            if rows or arrays:
                out.print_line()
            out.print_listing(_add_site_column(build_schedules_table(schedules), schedules))

    session.show(page, render)


def _merge_overviews(overviews: Mapping[str, _Overview]) -> _Overview:
    """Return the lists of all sites as one, with the newest deployments first."""
    for site, overview in overviews.items():
        for item in (*overview.page["items"], *overview.arrays, *overview.schedules):
            add_site_field(item, site)
    pages = [overview.page for overview in overviews.values()]
    items = [item for page in pages for item in page["items"]]
    if len(pages) > 1:
        items.sort(key=lambda item: item["created_at"], reverse=True)
    return _Overview(
        pages[0] | {"items": items, "total": sum(page["total"] for page in pages)},
        [array for overview in overviews.values() for array in overview.arrays],
        [schedule for overview in overviews.values() for schedule in overview.schedules],
    )


def _add_site_column(table: Table, items: Sequence[Mapping[str, object]]) -> Table:
    """Insert the site after the name. A listing leaves out empty columns, so a single site has none."""
    rows = [[*row[:2], get_site_field(item), *row[2:]] for row, item in zip(table.rows, items, strict=True)]
    return build_table([*table.headers[:2], "site", *table.headers[2:]], rows)


def _fetch_sleeping_deployments(session: SiteSession) -> list[answers.Deployment]:
    """Return the deployments that only look ended."""
    page = session.get(
        "/deployments/", limit=MAX_LISTED, status__in=",".join(sorted(TERMINAL)), asleep_at__isnull="false"
    )
    return page["items"]


def _fetch_arrays(session: SiteSession, *, ended: bool) -> list[answers.ArrayView]:
    """Return the newest arrays. Some tokens may not list them."""
    with suppress_missing_or_forbidden():
        return session.call(LIST, {"Running": not ended, "Limit": NEWEST_LIMIT})["Arrays"]
    return []


def _fetch_schedules(session: SiteSession) -> list[answers.ScheduleEntry]:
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
