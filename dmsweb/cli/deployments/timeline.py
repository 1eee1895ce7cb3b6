"""Words the timeline of a job for `show`."""

from dataclasses import dataclass

from capabilities.rules.statements import Statement, load_statement, register_statements
from deployments import statements
from deployments.jobs.rules.timeline_text import describe_job_events
from dmsweb.client import answers


@dataclass(frozen=True, eq=False)
class ReceivedEvent:
    """An event of the REST API with its typed fields."""

    at: str
    kind: str
    statement: Statement


def describe_received_job_events(events: list[answers.Event]) -> list[tuple[str, str]]:
    """Return the time and the sentence of each event of a job that says something new."""
    register_statements(statements.__name__.rpartition(".")[0])  # the client package gives it another name
    received = (
        ReceivedEvent(
            event["at"], event["kind"], load_statement(event.get("code"), event.get("fields"), event["text"])
        )
        for event in events
    )
    return [(event.at, text) for event, text in describe_job_events(received).items()]
