"""`logs`: prints the log of an allocation."""

from __future__ import annotations

import sys
from typing import Any
from urllib.parse import quote

import click

from capabilities.rules.refusal import Refusal
from deployments.logs.frames import NOTICE
from deployments.logs.query import PREVIOUS
from deployments.logs.text import is_lost
from dmsweb.cli.common.completion import deployment_names
from dmsweb.cli.common.output import Safe
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.show import everything


@verb(
    "logs",
    help="Print the log of an allocation, or of all allocations of a deployment. "
    "ALLOCATION~ROUND names a replaced instance.",
)
@click.argument("deployment", shell_complete=deployment_names)
@click.argument("allocation", default="")
@click.option(
    "--stream",
    type=click.Choice(["both", "stdout", "stderr"]),
    default="both",
    show_default=True,
    help="Output to show.",
)
@click.option("--tail", type=click.IntRange(0), default=None, help="Only so many lines from the end.")
@click.option("--follow", is_flag=True, help="Print new lines until the allocation ends.")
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
@click.option("--timestamps", is_flag=True, help="Print the time before each line.")
@click.option("--attempt", type=click.IntRange(1), default=None, help="Print the log of this attempt.")
@click.option("--previous", is_flag=True, help="Print the log of the attempt before the newest.")
@click.option("--raw", is_flag=True, help="Print control sequences unchanged, even on a terminal.")
def logs(
    session: Session,
    deployment: str,
    allocation: str,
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
    wanted: dict[str, Any] = {name: value for name, value in asked.items() if value}
    if tail is not None:
        wanted["tail"] = tail
    if number is not None:
        wanted["attempt"] = number
    if session.json and not follow:
        payload = {"EnsembleID": deployment, "AllocationName": allocation, "Stream": stream} | {
            name.title().replace("_", ""): value for name, value in wanted.items()
        }
        session.show(session.call("/dms/node/deployment/logs", payload), lambda out: None)
        return
    document = everything(session, deployment)
    name, mark, instance = allocation.partition("~")
    found = [
        item
        for item in document["allocations"]
        if not allocation or name in {item["name"], item["name"].split(".")[-1]}
    ]
    if not found:
        known = (
            ", ".join(item["name"] for item in document["allocations"])
            or "none: the deployment was not placed"
        )
        raise Refusal(
            "not_found", f"allocation {allocation or '(any)'} not found", status=404, hint=f"one of: {known}"
        )
    params = {"stream": stream} | wanted | ({"follow": "1"} if follow else {})
    safe = Safe() if sys.stdout.isatty() and not raw and not session.json else None
    for item in found if not follow else found[:1]:
        if len(found) > 1 and not follow:
            session.output.line(f"== {item['name']}")
        for kind, chunk in session.log(
            f"/allocations/{item['id']}{mark}{quote(instance, safe='')}/logs/", **params
        ):
            if kind == NOTICE and (session.json or not is_lost(chunk)):
                session.notice(item["name"], chunk)
            else:
                session.chunk(item["name"], safe.text(chunk) if safe else chunk)
