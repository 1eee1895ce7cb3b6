"""The metrics of a job, as `show` prints them."""

from __future__ import annotations

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.output import Output, build_table
from dmsweb.cli.common.session import Session
from dmsweb.client import answers
from dmsweb.client.metrics import fetch_metrics


def find_job_metrics(
    session: Session, deployment: answers.DeploymentDetail, allocations: list[answers.Allocation]
) -> answers.JobMetrics | None:
    """Return the metrics of a job. Return None if it has none, or the caller cannot get them at the moment."""
    match list(deployment["ensemble"]["V1"]["allocations"].values()), allocations:
        case [{"type": "task", "results": [_, *_]}], [allocation, *_]:
            try:
                metrics = fetch_metrics(session, allocation["id"])
            except Refusal:
                return None
            return metrics if metrics["files"] else None
    return None


def print_metrics(out: Output, metrics: answers.JobMetrics) -> None:
    """Print the main figures of each curve, and what was left out."""
    if rows := [[curve["name"], curve["description"]] for curve in metrics["curves"]]:
        out.print_table(build_table(["metric", "values"], rows))
    for note in metrics["notes"]:
        out.print_line(note)
