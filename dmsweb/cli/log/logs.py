"""`logs`: prints the logs of a deployment's services."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.access.logs.query import PREVIOUS
from dmsweb.cli.common.lacking import unless_lacking
from dmsweb.cli.common.output import EXIT_FAILED
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.project import meant_with_services
from dmsweb.cli.deployment.services import chosen, copies_of, deployment_and_services, full_name, instances
from dmsweb.cli.log.merged import Following, Printer, print_merged


@verb(
    "logs",
    help="Print the log of a service, or those of several or all of a deployment, merged and with their names. "
    "SERVICE~ROUND names a replaced instance.",
)
@deployment_and_services
@click.option(
    "--stream",
    type=click.Choice(["both", "stdout", "stderr"]),
    default="both",
    show_default=True,
    help="Output to show.",
)
@click.option("--tail", "-n", type=click.IntRange(0), default=None, help="Only so many lines from the end.")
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
    **asked: Any,
) -> None:
    """Print logs. --json prints the response of the behavior, or with --follow one JSON object per chunk."""
    number = PREVIOUS if previous else attempt
    wanted: dict[str, object] = {name: value for name, value in asked.items() if value}
    if tail is not None:
        wanted["tail"] = tail
    if number is not None:
        wanted["attempt"] = number
    deployment, names = meant_with_services(session, words)
    wanted["stream"] = stream
    if session.json and not follow:
        session.show(_answers(session, deployment, names, wanted), lambda out: None)
        return
    key = session.deployment(deployment)["id"]
    rows = chosen(instances(session, key), [name.partition("~")[0] for name in names])
    printer = Printer(session, raw, asked["timestamps"], prefix=not no_log_prefix)
    marked = [name for name in names if "~" in name]
    if follow and not marked and number is None and not asked["until"]:
        Following(printer, key, names, wanted).to_the_end()
    elif (len(rows) == 1 and len(names) < 2) or (rows and words and not names and not follow):
        # Programs of earlier releases read the logs of a named deployment under a heading each.
        instance = f"~{quote(marked[0].partition('~')[2], safe='')}" if marked else ""
        params = wanted | ({"follow": "1"} if follow else {})
        for row in rows:
            if len(rows) > 1:
                session.output.line(f"== {full_name(row)}")
            for kind, chunk in session.log(f"/allocations/{row['id']}{instance}/logs/", **params):
                printer.chunk(row, kind, chunk)
    elif not rows:
        hint = f"{DMS} show {key[:8]} says why"
        raise Refusal("not_found", "there is no log: the deployment was not placed", status=404, hint=hint)
    elif marked:
        raise click.UsageError(f"{marked[0]} names one instance of one copy, so name nothing else")
    elif not print_merged(printer, rows, wanted):
        session.exit(EXIT_FAILED)


def _answers(session: Session, deployment: str, names: tuple[str, ...], wanted: dict[str, object]) -> object:
    """Return the response of the behavior for one allocation, or those for several as `Allocations`, by name."""
    payload = {"EnsembleID": deployment} | {
        name.title().replace("_", ""): value for name, value in wanted.items()
    }
    listed = copies_of(session, deployment, names)
    if not names:
        with unless_lacking():  # a token may allow the behavior, and no list
            listed = [full_name(row) for row in instances(session, session.deployment(deployment)["id"])]
    found = {
        name: session.call("/dms/node/deployment/logs", payload | {"AllocationName": name})
        for name in listed or [""]
    }
    return {"Allocations": found} if len(found) > 1 else found.popitem()[1]
