"""Prints the timeline of a deployment for `show`."""

from __future__ import annotations

from dataclasses import dataclass

from capabilities.rules.statements import Statement, load_statement, register_statements
from deployments.pages.rules.job_timeline import describe_job_events
from dmsweb.cli.common.output import Output, build_table, format_timestamp
from dmsweb.client import answers


@dataclass(frozen=True, eq=False)
class ReceivedEvent:
    """An event of the REST API with its typed fields."""

    at: str
    kind: str
    statement: Statement


def print_timeline(out: Output, events: list[answers.Event], *, is_single_job: bool) -> None:
    """Print the events. Those of a job with one container are in the words of its page."""
    lines = (
        describe_received_job_events(events)
        if is_single_job
        else [(event["at"], event["text"]) for event in events]
    )
    out.print_table(build_table(["when", "event"], [[format_timestamp(at), text] for at, text in lines]))


def describe_received_job_events(events: list[answers.Event]) -> list[tuple[str, str]]:
    """Return the time and the sentence of each event of a job that says something new."""
    register_statements("deployments.statements")
    received = (
        ReceivedEvent(
            event["at"], event["kind"], load_statement(event.get("code"), event.get("fields"), event["text"])
        )
        for event in events
    )
    return [(event.at, text) for event, text in describe_job_events(received).items()]
