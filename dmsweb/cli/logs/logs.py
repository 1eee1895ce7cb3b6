"""`logs`: prints or follows the logs of a deployment's services, singly or merged."""

import heapq
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

import click

from capabilities.rules.legacy_text import is_lost_lines_notice
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.logs.rules.frames import NOTICE, TEXT
from deployments.logs.rules.query import PREVIOUS
from dmsweb.cli.common.output import EXIT_FAILED
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.deployments.project import resolve_deployment_and_services
from dmsweb.cli.deployments.services import deployment_services_argument, resolve_replica_names
from dmsweb.client import answers
from dmsweb.client.attempt_log import STAMP, AttemptLog
from dmsweb.client.follower import (
    DeploymentFollower,
    LogBegan,
    LogEnded,
    LogNotice,
    LogText,
    Waiting,
    join_lines,
)
from dmsweb.client.instances import (
    build_log_path,
    fetch_instances,
    filter_instances_by_name,
    format_full_name,
)
from dmsweb.client.logs import iter_whole_lines
from dmsweb.client.session import suppress_missing_or_forbidden

IN_MEMORY_BYTES = 1 << 20


@dataclass(slots=True)
class LogPrinter:
    """Prints logs. `width` is that of the longest name so far."""

    session: Session
    raw: bool
    prefix: bool = True
    width: int = 0

    def print_chunk(self, row: answers.Allocation, kind: bytes, chunk: bytes) -> None:
        """Print a part of a log as it is."""
        name = format_full_name(row)
        if kind == NOTICE and (self.session.json or not is_lost_lines_notice(chunk)):
            self.session.print_log_notice(name, chunk)
        else:
            self.session.print_log_chunk(name, chunk, raw=self.raw)

    def print_lines(self, row: answers.Allocation, kind: bytes, text: bytes) -> None:
        """Print whole lines under the name of their allocation."""
        self.width = max(self.width, len(row["name"]))
        head = f"{row['name']:{self.width}} | ".encode() if self.prefix and not self.session.json else b""
        if kind == NOTICE and not self.session.json:
            self.session.print_log_notice(format_full_name(row), head + text)
            return
        lines = text.removesuffix(b"\n").split(b"\n")
        self.print_chunk(row, kind, b"".join(head + line + b"\n" for line in lines))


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


def follow_logs(
    printer: LogPrinter,
    deployment_id: str,
    names: Sequence[str],
    allocation_names: set[str],
    query: Mapping[str, object],
) -> bool:
    """Print the logs until the services have ended. Return False if the end of a current instance's log is missing.

    The log of a single allocation passes byte by byte and without a name. `allocation_names` are the known ones.
    """
    session = printer.session
    printer.width = max(map(len, allocation_names), default=0)
    single_name = min(allocation_names) if len(allocation_names) == 1 else ""

    def has_prefix(log: AttemptLog) -> bool:
        return log.instance["name"] != single_name

    def print_frame(log: AttemptLog, kind: bytes, text: bytes) -> None:
        print_text = printer.print_lines if has_prefix(log) else printer.print_chunk
        print_text(log.instance, kind, text)

    is_complete, begun_instances = True, set()
    for event in join_lines(DeploymentFollower(session, deployment_id, [query], names).follow(), has_prefix):
        if session.interrupted:
            raise KeyboardInterrupt
        match event:
            case LogText(log, text):
                print_frame(log, TEXT, text)
            case LogNotice(log, text):
                print_frame(log, NOTICE, text)
            case LogBegan(log):
                if build_log_path(log.instance) in begun_instances:
                    print_frame(log, NOTICE, f"... attempt {log.number} begins\n".encode())
                begun_instances.add(build_log_path(log.instance))
            case LogEnded(log) if log.failure is not None:
                print_frame(log, NOTICE, f"... {log.describe_loss()}\n".encode())
                is_complete &= not log.instance.get("current", True)
            case Waiting(reason) if reason:
                session.output.log(f"... {reason}")
    return is_complete


def print_merged_logs(
    printer: LogPrinter, rows: Sequence[answers.Allocation], params: Mapping[str, Any]
) -> bool:
    """Print the logs in the order of their times. Return False if one of them could not be read."""
    printer.width = max(len(row["name"]) for row in rows)
    whole = True
    with ExitStack() as stack:
        # One after the other, because a site allows a person only so many downloads at once.
        files = [stack.enter_context(tempfile.SpooledTemporaryFile(IN_MEMORY_BYTES)) for _ in rows]
        for row, file in zip(rows, files, strict=True):
            try:
                for kind, text in iter_whole_lines(
                    printer.session.log(build_log_path(row), **{**params, "timestamps": "1"})
                ):
                    if kind == NOTICE:
                        printer.print_lines(row, kind, text)
                    else:
                        file.write(text)
            except Refusal as refusal:
                if refusal.status in (400, 401, 403):
                    raise
                printer.print_lines(row, NOTICE, f"... {refusal.detail}\n".encode())
                whole = whole and refusal.status == 404  # it has no such attempt
            file.seek(0)
        timed = (_attach_timestamps(file, number) for number, file in enumerate(files))
        for _, number, line in heapq.merge(*timed):
            printer.print_lines(
                rows[number], TEXT, line if params.get("timestamps") else STAMP.sub(b"", line)
            )
    return whole


def _attach_timestamps(lines: Iterable[bytes], number: int) -> Iterator[tuple[bytes, int, bytes]]:
    at = b""
    for line in lines:
        at = match[1] if (match := STAMP.match(line)) else at
        yield at, number, line
