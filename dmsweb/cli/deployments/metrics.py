"""The metrics of a job, as `show` prints them."""

from dmsweb.cli.common.output import Output, build_table
from dmsweb.client import answers


def print_metrics(out: Output, metrics: answers.JobMetrics | None) -> None:
    """Print the main figures of each curve, and what was left out. Print nothing without any."""
    if metrics is None:
        return
    if rows := [[curve["name"], curve["description"]] for curve in metrics["curves"]]:
        out.print_table(build_table(["metric", "values"], rows))
    for note in metrics["notes"]:
        out.print_line(note)
