"""`logs`: prints the logs of a deployment's services."""

from typing import Any
from urllib.parse import quote

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.logs.rules.query import PREVIOUS
from dmsweb.cli.common.output import EXIT_FAILED
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.deployments.project import resolve_deployment_and_services
from dmsweb.cli.deployments.services import deployment_services_argument, resolve_replica_names
from dmsweb.cli.logs.follow import follow_logs
from dmsweb.cli.logs.merged import LogPrinter, print_merged_logs
from dmsweb.client.instances import fetch_instances, filter_instances_by_name, format_full_name
from dmsweb.client.optional_requests import suppress_missing_or_forbidden


@cli_command(
    "logs",
    help="Print the log of a service, or those of several or all of a deployment, merged and with their names. "
    "SERVICE~ROUND names a replaced instance.",
)
@deployment_services_argument
@click.option(
    "--stream",
    type=click.Choice(["both", "stdout", "stderr"]),
    default="both",
    show_default=True,
    help="Output to show.",
)
@click.option(
    "--tail", "-n", type=click.IntRange(0), default=None, help="Print only this many lines from the end."
)
@click.option(
    "--follow",
    "-f",
    is_flag=True,
    help="Print new lines, also after restarts and updates, until all have ended.",
)
@click.option(
    "--since", default="", metavar="WHEN", help="Only lines since then: 10m, 1h30m, 2026-01-31T12:00:00Z."
)
@click.option("--until", default="", metavar="WHEN", help="Only lines until then; same formats as --since.")
@click.option("--search", default="", metavar="TEXT", help="Only lines that contain this text.")
@click.option("--ignore-case", is_flag=True, help="With --search: ignore upper and lower case.")
@click.option(
    "--context",
    type=click.IntRange(0, 50),
    default=0,
    help="With --search: number of lines to add before and after each match.",
)
@click.option("--timestamps", "-t", is_flag=True, help="Print the time before each line.")
@click.option("--attempt", type=click.IntRange(1), default=None, help="Print the log of this attempt.")
@click.option("--previous", is_flag=True, help="Print the log of the attempt before the newest.")
@click.option("--raw", is_flag=True, help="Print control sequences unchanged, even on a terminal.")
@click.option(
    "--no-log-prefix", is_flag=True, help="Leave out the names before the lines of several services."
)
def logs(
    session: Session,
    words: tuple[str, ...],
    no_log_prefix: bool,
    stream: str,
    tail: int | None,
    follow: bool,
    attempt: int | None,
    previous: bool,
    raw: bool,
    **filters: Any,
) -> None:
    """Print logs. --json prints the response of the behavior, or with --follow one JSON object per chunk."""
    number = PREVIOUS if previous else attempt
    query: dict[str, object] = {name: value for name, value in filters.items() if value}
    if tail is not None:
        query["tail"] = tail
    if number is not None:
        query["attempt"] = number
    deployment, names = resolve_deployment_and_services(session, words)
    query["stream"] = stream
    if session.json and not follow:
        session.show(_fetch_log_responses(session, deployment, names, query), lambda out: None)
        return
    document = session.deployment(deployment)
    key = document["id"]
    rows = filter_instances_by_name(fetch_instances(session, key), [name.partition("~")[0] for name in names])
    printer = LogPrinter(session, raw, prefix=not no_log_prefix)
    marked = [name for name in names if "~" in name]
    if marked and len(names) > 1:
        raise click.UsageError(f"{marked[0]} names one instance of one replica, so name nothing else")
    # The log of any other attempt no longer grows.
    running_attempts = {row["attempt"] if row["status"] == "running" else 0 for row in rows}
    if follow and not filters["until"] and (number is None or running_attempts == {number}):
        # A deployment that is not placed yet has no instances.
        allocation_names = {row["name"] for row in rows} or set(document["ensemble"]["V1"]["allocations"])
        if not follow_logs(printer, key, names, allocation_names, query):
            session.exit(EXIT_FAILED)
    elif (len(rows) == 1 and len(names) < 2) or (rows and words and not names and not follow):
        # Scripts read the logs of a named deployment under a heading each.
        instance = f"~{quote(marked[0].partition('~')[2], safe='')}" if marked else ""
        params = query | ({"follow": "1"} if follow else {})
        for row in rows:
            if len(rows) > 1:
                session.output.print_line(f"== {format_full_name(row)}")
            for kind, chunk in session.log(f"/allocations/{row['id']}{instance}/logs/", **params):
                printer.print_chunk(row, kind, chunk)
    elif not rows:
        hint = f"{DMS} show {key[:8]} says why"
        raise Refusal("not_found", "there is no log: the deployment was not placed", status=404, hint=hint)
    elif marked:
        raise click.UsageError(f"{marked[0]} names one instance of one replica, so name nothing else")
    elif not print_merged_logs(printer, rows, query):
        session.exit(EXIT_FAILED)


def _fetch_log_responses(
    session: Session, deployment: str, names: tuple[str, ...], query: dict[str, object]
) -> object:
    """Return the response of the behavior for one allocation, or those for several as `Allocations`, by name."""
    payload = {"EnsembleID": deployment} | {
        name.title().replace("_", ""): value for name, value in query.items()
    }
    allocation_names = resolve_replica_names(session, deployment, names)
    if not names:
        with suppress_missing_or_forbidden():  # a token may allow the behavior, and no list
            allocation_names = [
                format_full_name(row)
                for row in fetch_instances(session, session.deployment(deployment)["id"])
            ]
    responses = {
        name: session.call("/dms/node/deployment/logs", payload | {"AllocationName": name})
        for name in allocation_names or [""]
    }
    return {"Allocations": responses} if len(responses) > 1 else responses.popitem()[1]
